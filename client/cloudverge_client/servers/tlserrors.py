"""Readable messages for TLS failures. Pure.

Such a failure does not mean that the server is away. Possible causes are another CA, an expired certificate, a
certificate for another name, or plain text on one side only. A command or a starting mount gives up at once. A running
mount treats the server as unreachable: it asks other replicas, keeps its journal, and tries again. Otherwise, an
attacker on the network could end the mount. No caller may fall back to plain text.
"""

import ssl
from collections.abc import Iterator
from typing import Final

from cloudverge_protocol.errors import Code, Unavailable

_EXPIRED, _NOT_YET = 10, 9  # numbers of X509_V_ERR_... in OpenSSL
_WRONG_NAME: Final = (62, 64)
_PLAIN_TEXT: Final = frozenset(
    {"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNKNOWN_PROTOCOL", "PACKET_LENGTH_TOO_LONG"}
)


class Untrusted(Unavailable):
    """The server cannot prove its identity. Trying again at once does not help."""


def _untrusted(message: str) -> Untrusted:
    return Untrusted(Code.UNREACHABLE, message)


def tls_fault(error: BaseException, where: str) -> Untrusted | None:
    """The error if TLS caused ``error``, directly or among its causes; None for other causes."""
    for each in _causes(error):
        if isinstance(each, ssl.SSLCertVerificationError):
            return _bad_certificate(each, where)
        if isinstance(each, ssl.SSLEOFError | ssl.SSLZeroReturnError):
            return None
        if isinstance(each, ssl.SSLError):
            return _bad_handshake(each, where)
    return None


def tls_expected(where: str) -> Untrusted:
    """The error for plain text to a server that speaks TLS."""
    return _untrusted(
        f"{where} speaks TLS, and no certificate authority is known here: use https and the cluster's CA "
        "(or unmount and mount again, if TLS has just been turned on)"
    )


def _bad_certificate(error: ssl.SSLCertVerificationError, where: str) -> Untrusted:
    number = error.verify_code
    if number == _EXPIRED:
        return _untrusted(
            f"the certificate of {where} has expired: cv up renews it there (or the clock here is wrong)"
        )
    if number == _NOT_YET:
        return _untrusted(f"the certificate of {where} is not valid yet: is the clock here wrong?")
    if number in _WRONG_NAME:
        return _untrusted(
            f"the certificate of {where} is for another address: use the one that cv up --listen was given"
        )
    return _untrusted(
        f"the certificate of {where} is not from this cluster's CA ({error.verify_message}): it is another cluster, "
        "or an attacker intercepts the connection. Nothing was sent"
    )


def _bad_handshake(error: ssl.SSLError, where: str) -> Untrusted:
    reason = error.reason or ""
    if reason in _PLAIN_TEXT:
        return _untrusted(
            f"{where} speaks plain text where TLS is expected: turn TLS on there (cv up --tls), or begin an address"
            " on this machine with http://. Nothing was sent"
        )
    return _untrusted(f"TLS with {where} failed: {reason or error}")


def _causes(error: BaseException) -> Iterator[BaseException]:
    seen: BaseException | None = error
    while seen is not None:
        yield seen
        seen = seen.__cause__ or seen.__context__
