"""The cookie of a browser that has sent the password of a link. It keeps the browser's access to the link for a
while.

The cookie is encrypted with a key that only the server has (a metaserver derives it from its signing key), so
others can neither create nor read it. It is valid for one link until it expires. It contains the password, with which
auth is asked again for each download. So the cookie is useless after the link has ended or the space was deleted.
"""

import base64
import binascii
import os
import struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

LIFE_S: Final = 15 * 60
_NONCE_BYTES: Final = 12
_EXPIRY: Final = struct.Struct(">Q")


class LinkCookies:
    """Encrypts and decrypts cookies. The caller passes the time."""

    def __init__(self, signing_key: bytes) -> None:
        key = HKDF(SHA256(), 32, salt=None, info=b"cloudverge link cookie").derive(signing_key)
        self._sealer = AESGCM(key)

    def seal(self, secret: str, password: str, now_s: float) -> str:
        """The value of a cookie for the link with ``secret``."""
        nonce = os.urandom(_NONCE_BYTES)
        inside = _EXPIRY.pack(int(now_s) + LIFE_S) + password.encode()
        sealed = self._sealer.encrypt(nonce, inside, secret.encode())
        return base64.urlsafe_b64encode(nonce + sealed, padded=False).decode()

    def password_in(self, cookie: str, secret: str, now_s: float) -> str:
        """The password in a cookie; "" if the cookie is invalid, expired or for another link."""
        try:
            sealed = base64.urlsafe_b64decode(cookie)
            inside = self._sealer.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], secret.encode())
            (expires_s,) = _EXPIRY.unpack_from(inside)
        except InvalidTag, ValueError, binascii.Error, struct.error:
            return ""
        return inside[_EXPIRY.size :].decode() if now_s < expires_s else ""
