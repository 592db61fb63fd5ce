"""The join token: the secret of auth, the metaservers and the operator, from which other servers get their tokens.

It is in the cluster folder, readable only by the owner, and is sent as a bearer token. It is compared in constant
time and never logged. It gives no access to files of users.

A storage node on another machine gets its own token, which is made from the join token. It only allows the requests
of one chunkserver at one host, and can be refused without affecting others.
"""

import hashlib
import hmac
import os
import secrets
from ipaddress import ip_address
from pathlib import Path

from cloudverge_protocol.errors import Code, Denied, ProtocolFault
from cloudverge_protocol.servertokens import web_tokens
from cloudverge_protocol.typed import text_of

MIN_CHARS = 32
INVALID_MESSAGE = "a valid token is required"


def new_join_token() -> str:
    """A fresh random token."""
    return secrets.token_urlsafe(32)


def read_join_token(path: Path, what: str = "join token") -> str:
    """The token in a file; raises ProtocolFault(INVALID) if it is missing, too short, or readable by others.

    ``what`` names the secret in errors.
    """
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            token = text_of(file.read(4096)).strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not a text file"
        raise ProtocolFault(Code.INVALID, f"cannot read the {what} {path}: {reason}") from None
    if mode & 0o077:
        raise ProtocolFault(Code.INVALID, f"other users can read the {what} {path}: run chmod 600 on it")
    if len(token) < MIN_CHARS or not token.isascii():
        raise ProtocolFault(Code.INVALID, f"the {what} {path} is shorter than {MIN_CHARS} characters")
    return token


def is_join_token(presented: str, expected: str) -> bool:
    """Whether the two tokens are equal. An empty ``expected`` equals none."""
    return bool(expected) and hmac.compare_digest(presented.encode(), expected.encode())


def is_of_web(presented: str, join_token: str) -> bool:
    """Whether a web server of this cluster shows this token."""
    return any(is_join_token(presented, each) for each in web_tokens(join_token))


def check_join_token(presented: str, expected: str) -> None:
    """Raise Denied(UNAUTHORIZED) unless the two tokens are equal."""
    if not is_join_token(presented, expected):
        raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)


def new_node_token(join_token: str, host: str) -> str:
    """A token for the storage node at ``host``: its name, and a proof that this cluster made it."""
    node = f"{secrets.token_hex(8)}@{host}"
    return f"{node}.{_proof(node, join_token)}"


def node_of(presented: str, join_token: str) -> str:
    """The name of the node with this token; "" if the token is not valid."""
    node, _, proof = presented.rpartition(".")
    is_genuine = (
        join_token and node and hmac.compare_digest(proof.encode(), _proof(node, join_token).encode())
    )
    return node if is_genuine else ""


def may_be_at(node: str, host: str) -> bool:
    """Whether the storage node joined with this host. Tokens from earlier releases name no host, and allow any."""
    _, has_host, joined = node.partition("@")
    return not has_host or _spelt_alike(joined) == _spelt_alike(host)


def _spelt_alike(host: str) -> str:
    try:
        return str(ip_address(host))
    except ValueError:
        return host.lower()


def _proof(node: str, join_token: str) -> str:
    return hmac.new(join_token.encode(), f"storage node {node}".encode(), hashlib.sha256).hexdigest()
