"""Checks the first bytes and every HELLO of a frame connection.

These checks are separate from the connection (``peer``), because attackers study them: they decide what is refused,
and with which words. All callers without a valid token get the same answer. A caller with another protocol version is
told so, because its token may have another format, too. Only callers with a valid token learn the ids of the cluster
and its history.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, ProtocolFault, Unavailable
from cloudverge_protocol.frames import PREFIX, PREFIX_BYTES
from cloudverge_protocol.ids import PROTOCOL_VERSION, UNNAMED_VERSION
from cloudverge_protocol.messages import FrameType, Hello, HelloReply
from cloudverge_protocol.versions import mismatch

UNAUTHORIZED_MESSAGE: Final = "a valid token is required"
HELLO_WITHIN_S: Final = 10.0
HELLO_HEADER_BYTES: Final = 16 * 1024
AUTHENTICATE_WITHIN_S: Final = 10.0

Authenticate = Callable[[Hello], Awaitable[object]]
Introduce = Callable[[], HelloReply]

log = structlog.get_logger("cloudverge.wire")


def unauthorized() -> Denied:
    """The one answer to callers without a valid token."""
    return Denied(Code.UNAUTHORIZED, UNAUTHORIZED_MESSAGE)


def is_small_hello(prefix: Buffer) -> bool:
    """Whether the first 24 bytes of a connection announce a HELLO of acceptable size."""
    kind, flags, _, header_bytes, body_bytes, _, crc = PREFIX.unpack(prefix)
    if crc != crc32c(memoryview(prefix)[: PREFIX_BYTES - 4]):
        return False
    fits = not body_bytes and header_bytes <= HELLO_HEADER_BYTES
    return bool(kind == FrameType.HELLO and not flags and fits)


def check_version(hello: Hello) -> None:
    """Raise Unavailable for a caller with another protocol version.

    A HELLO without a token is refused in any case. With it, a mount that auth has refused asks whether the servers
    were rolled back. It must get the true answer in every version, or it would ignore its revocation.
    """
    if hello.version == PROTOCOL_VERSION or not hello.token:
        return
    refusal = mismatch(hello.version, PROTOCOL_VERSION)
    # A mount of version 2 takes VERSION for a refusal of its changes, and sets them aside. After UNAVAILABLE, its file
    # locks would wait for a failover. Only after OLDER_STATE does it work offline until a person acts.
    raise Unavailable(Code.OLDER_STATE, refusal.message) if hello.version == UNNAMED_VERSION else refusal


def check_same_cluster(hello: Hello, ours: HelloReply) -> None:
    """Raise ProtocolFault(WRONG_CLUSTER or WRONG_HISTORY) for a caller that expects another cluster or history."""
    if hello.cluster and hello.cluster != ours.cluster:
        raise ProtocolFault(Code.WRONG_CLUSTER, f"this server belongs to cluster {ours.cluster}")
    if hello.history and hello.history != ours.history:
        raise ProtocolFault(Code.WRONG_HISTORY, f"this cluster's history is now {ours.history}")


async def admit(hello: Hello, authenticate: Authenticate, introduce: Introduce) -> tuple[object, HelloReply]:
    """The caller's identity and the reply. Every error becomes a CloudVergeError."""
    try:
        check_version(hello)
        async with asyncio.timeout(AUTHENTICATE_WITHIN_S):
            identity = await authenticate(hello)
        reply = introduce()
        check_same_cluster(hello, reply)
    except CloudVergeError as error:
        raise (unauthorized() if error.code == Code.UNAUTHORIZED else error) from None
    except TimeoutError:
        raise Unavailable(Code.TIMEOUT, "the token could not be checked in time: try again") from None
    except Exception as error:
        log.error("authentication failed unexpectedly", exc_info=error)
        raise Unavailable(Code.INTERNAL, "internal error: the server's log has the details") from None
    return identity, reply
