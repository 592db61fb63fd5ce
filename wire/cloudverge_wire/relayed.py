"""The preface with which the relay tells a server the address of a client, before the client's TLS handshake. Pure.

Without it, all relayed clients would share the limits of one address. The web server's token signs it.
"""

import hmac
import struct
from typing import Final

from cloudverge_protocol.servertokens import web_tokens

MAGIC: Final = b"CVR1"  # a TLS handshake begins with 0x16
VALID_S: Final = 300
_SIGNED: Final = struct.Struct("!4sQ64s")  # MAGIC, Unix seconds, the address as text
PREFACE_BYTES: Final = _SIGNED.size + 32


def preface_for(address: str, join_token: str, now_s: float) -> bytes:
    """The preface for a client at this IP address."""
    signed = _SIGNED.pack(MAGIC, int(now_s), address.encode())
    return signed + _proof(signed, join_token)


def address_in(preface: bytes, join_token: str, now_s: float) -> str:
    """The address of the client; "" unless the preface is genuine and recent."""
    signed, proof = preface[: _SIGNED.size], preface[_SIGNED.size :]
    if not any(hmac.compare_digest(proof, _proof(signed, each)) for each in web_tokens(join_token)):
        return ""
    _, made_s, address = _SIGNED.unpack(signed)
    return str(address.rstrip(b"\0").decode(errors="replace")) if abs(now_s - made_s) <= VALID_S else ""


def _proof(signed: bytes, join_token: str) -> bytes:
    return hmac.digest(join_token.encode(), b"relayed client " + signed, "sha256")
