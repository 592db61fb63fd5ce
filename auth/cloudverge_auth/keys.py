"""Ed25519 keys: one signs, a ring of public keys verifies.

The id of a key (``kid``) is a hash of the public key. So two keys never have the same id, and rings can be merged or
replaced in any order. There is one ring per issuer: the keys of auth never verify tickets of a metaserver.
"""

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from cloudverge_protocol.errors import Code, ProtocolFault

KEY_BYTES = 32
MAX_RING_KEYS = 64


def to_b64(data: bytes) -> str:
    """base64url without padding, as in JWT."""
    return base64.urlsafe_b64encode(data, padded=False).decode()


def from_b64(text: str) -> bytes:
    """The inverse of ``to_b64``; raises ValueError."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from None


def kid_of(public: bytes) -> str:
    """The key id of a raw public key."""
    return to_b64(sha256(public).digest()[:12])


class SigningKey:
    """A private key and its id. Its repr shows only the id, so logs never contain the key."""

    def __init__(self, private: Ed25519PrivateKey) -> None:
        self.private = private
        self.public_bytes = private.public_key().public_bytes_raw()
        self.kid = kid_of(self.public_bytes)

    @classmethod
    def generate(cls) -> SigningKey:
        """A new random key."""
        return cls(Ed25519PrivateKey.generate())

    @classmethod
    def from_bytes(cls, private: bytes) -> SigningKey:
        """The inverse of ``to_bytes``; raises ValueError."""
        return cls(Ed25519PrivateKey.from_private_bytes(private))

    def to_bytes(self) -> bytes:
        """The raw private key (KEY_BYTES long). Secret."""
        return self.private.private_bytes_raw()

    def ring(self) -> KeyRing:
        """A ring with only this key."""
        return KeyRing({self.kid: self.private.public_key()})

    def __repr__(self) -> str:
        return f"SigningKey({self.kid})"


@dataclass(frozen=True)
class KeyRing:
    """Published public keys of one issuer, by key id."""

    keys: Mapping[str, Ed25519PublicKey]

    @classmethod
    def from_public(cls, keys: Mapping[str, str]) -> KeyRing:
        """From {kid: base64url raw key}; raises ProtocolFault(BAD_REQUEST) if anything is invalid."""
        if len(keys) > MAX_RING_KEYS:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {MAX_RING_KEYS} published keys")
        return cls({kid: _public_key(kid, text) for kid, text in keys.items()})

    @classmethod
    def from_json(cls, value: object) -> KeyRing:
        """From a parsed {"keys": {kid: base64url raw key}, ...}; raises ProtocolFault(BAD_REQUEST)."""
        keys = value.get("keys") if isinstance(value, dict) else None
        if not isinstance(keys, dict):
            raise ProtocolFault(Code.BAD_REQUEST, "published keys are not an object with 'keys'")
        return cls.from_public(keys)

    def to_public(self) -> dict[str, str]:
        """{kid: base64url raw key}."""
        return {kid: to_b64(key.public_bytes_raw()) for kid, key in self.keys.items()}

    def to_json(self) -> dict[str, dict[str, str]]:
        """The inverse of ``from_json``."""
        return {"keys": self.to_public()}

    def __contains__(self, kid: str) -> bool:
        return kid in self.keys


def _public_key(kid: object, text: object) -> Ed25519PublicKey:
    if not isinstance(kid, str) or not isinstance(text, str):
        raise ProtocolFault(Code.BAD_REQUEST, "a published key is not text")
    try:
        raw = from_b64(text)
        key = Ed25519PublicKey.from_public_bytes(raw)
    except ValueError:
        raise ProtocolFault(Code.BAD_REQUEST, f"published key {kid!r} is malformed") from None
    if kid != kid_of(raw):
        raise ProtocolFault(Code.BAD_REQUEST, f"published key {kid!r} is not the one its id names")
    return key
