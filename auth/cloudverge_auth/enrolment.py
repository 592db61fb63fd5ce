"""Adds a storage node to the cluster: the node exchanges a one-time code for a certificate and its own token.

Callers with the join token create codes. Each code is valid for half an hour and for one node. Used, expired and
unknown codes get the same refusal, whatever else the request contains. If the request cannot be signed, the code
stays valid.
"""

import secrets
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from typing import Final

import asyncpg
import structlog
from cryptography.x509 import GeneralName

from cloudverge_auth.certificates import Authority, public_key_of
from cloudverge_auth.passwords import hash_of
from cloudverge_auth.tokens import INVALID_MESSAGE
from cloudverge_protocol.errors import Code, Denied, Refused
from cloudverge_wire.certificatenames import general_name
from cloudverge_wire.database import connection, transaction

CODE_LIFE: Final = timedelta(minutes=30)

log = structlog.get_logger("cloudverge.auth")


async def make_code(pool: asyncpg.Pool) -> tuple[str, datetime]:
    """A new code, and when it expires."""
    code = secrets.token_hex(16)  # never a leading dash: `cv join` would take it for an option
    async with connection(pool) as connected:
        until = await connected.fetchval(_MAKE, hash_of(code), CODE_LIFE)
    return code, until


async def enrol(
    pool: asyncpg.Pool,
    authority: Authority | None,
    code: str,
    csr: str,
    host: str,
    name: str,
    *,
    has_ca: bool,
    taken: Collection[GeneralName] = (),
) -> str:
    """Use the code and return a certificate ("" on a cluster without a CA).

    ``taken``: the names of auth and the metaserver, in lower case. A storage node must not get a certificate for
    them. Raises Denied(UNAUTHORIZED), ProtocolFault(BAD_REQUEST), or Refused (INVALID; NOT_SUPPORTED if the server
    has no CA key).
    """
    async with transaction(pool) as connected:
        if await connected.fetchval(_USE, hash_of(code), host) is None:
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        if authority is None and has_ca:
            raise Refused(Code.NOT_SUPPORTED, "this server has no CA key: start it with --ca-key-file")
        certificate = sign(authority, csr, host, name, taken)
    log.info("a server enrolled", host=host, name=name)
    return certificate


def sign(authority: Authority | None, csr: str, host: str, name: str, taken: Collection[GeneralName]) -> str:
    """The certificate for a storage node; "" without a CA. See ``enrol`` for ``taken`` and the errors."""
    if general_name(host.lower()) in taken:
        raise Refused(
            Code.INVALID, f"{host} is the address of the cluster itself: give the address of the storage node"
        )
    # Validate the request also without a CA, so that all clusters accept the same requests.
    public_key_of(csr)
    return authority.sign(csr, host, name, datetime.now(UTC)) if authority else ""


_MAKE = """
insert into enrolments (hash, until) values ($1, clock_timestamp() + $2::interval) returning until
"""
_USE = """
update enrolments set used_at = now(), used_for = $2
where hash = $1 and used_at is null and until > clock_timestamp() returning hash
"""
