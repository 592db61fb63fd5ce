"""AES-GCM-HKDF Streaming, as Tink defines it: authenticated encryption of which any range can be read. Pure.

    header: its length (40) u8 | salt 32 | nonce prefix 7
    segments: ciphertext | tag 16, each ending at a multiple of 64 KiB, except the last one

The key of a stream is HKDF-SHA256 of the bucket's key, the salt and the associated data. The nonce of a segment is the
prefix, its number (u32, big-endian), and a byte that is 1 for the last one. So no segment can be moved, within a stream
or to another one, and no stream can be cut short.
"""

import mmap
import secrets
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.sidecar import Range

SEGMENT_BYTES: Final = 64 * 1024
HEADER_BYTES: Final = 40
_SALT_BYTES: Final = 32
_TAG_BYTES: Final = 16
_PLAIN_BYTES: Final = SEGMENT_BYTES - _TAG_BYTES


def _segment_of(position: int) -> int:
    return (position + HEADER_BYTES) // _PLAIN_BYTES


def stored_size(plain_bytes: int) -> int:
    """The size of the stream for so much plaintext."""
    return HEADER_BYTES + plain_bytes + _TAG_BYTES * (_segment_of(plain_bytes - 1) + 1)


def plain_size(stored_bytes: int) -> int:
    """The size of the plaintext in a stream of this size."""
    return max(0, stored_bytes - HEADER_BYTES - _TAG_BYTES * -(-stored_bytes // SEGMENT_BYTES))


class Stream:
    """The stream that begins with ``header``, and has ``plain_bytes`` of plaintext."""

    def __init__(self, key: bytes, associated: bytes, header: bytes, plain_bytes: int) -> None:
        self.header, self.plain_bytes = header, plain_bytes
        salt, self._prefix = header[1 : 1 + _SALT_BYTES], header[1 + _SALT_BYTES :]
        self._aead = AESGCM(HKDF(SHA256(), len(key), salt, associated).derive(key))
        self._last = _segment_of(plain_bytes - 1)

    def _nonce(self, segment: int) -> bytes:
        return self._prefix + segment.to_bytes(4) + bytes([segment == self._last])

    def _plain(self, segment: int) -> Range:
        start = segment * _PLAIN_BYTES - HEADER_BYTES
        return max(0, start), min(self.plain_bytes, start + _PLAIN_BYTES)

    def _stored(self, segment: int) -> Range:
        start, (first, last) = max(HEADER_BYTES, segment * SEGMENT_BYTES), self._plain(segment)
        return start, start + last - first + _TAG_BYTES

    def stored_range(self, start: int, end: int) -> Range:
        """The bytes of the stream that ``decrypt`` needs for this range of the plaintext."""
        return self._stored(_segment_of(start))[0], self._stored(_segment_of(end - 1))[1]

    def decrypt(self, stored: memoryview, at: int, start: int, end: int) -> tuple[bytes, list[Range]]:
        """A range of the plaintext, from ``stored``, which begins at byte ``at`` of the stream.

        Also returns the ranges of the segments that are missing or not authentic. They read as zeroes.
        """
        parts, bad = list[memoryview](), list[Range]()
        for segment in range(_segment_of(start), _segment_of(end - 1) + 1) if start < end else ():
            (first, last), (low, high) = self._plain(segment), self._stored(segment)
            try:
                plain = self._aead.decrypt(self._nonce(segment), stored[low - at : high - at], None)
            except InvalidTag:
                plain = bytes(max(0, last - first))
                bad.append((first, last))
            parts.append(memoryview(plain)[max(0, start - first) : end - first])
        return b"".join(parts), bad

    def encrypt(self, plain: memoryview) -> mmap.mmap:
        """The whole stream. Its memory is mapped, so that it returns to the system at once after its use."""
        stored = mmap.mmap(-1, stored_size(self.plain_bytes))
        stored.write(self.header)
        for segment in range(self._last + 1):
            stored.write(self._aead.encrypt(self._nonce(segment), plain[slice(*self._plain(segment))], None))
        return stored


def encrypt(key: bytes, associated: bytes, plain: Buffer) -> mmap.mmap:
    """A new stream, with a salt of its own."""
    header = bytes([HEADER_BYTES]) + secrets.token_bytes(HEADER_BYTES - 1)
    return Stream(key, associated, header, len(plain)).encrypt(memoryview(plain))


def stream_of(key: bytes, associated: bytes, beginning: memoryview, plain_bytes: int) -> Stream | None:
    """The stream that begins with these bytes; None if they are no header."""
    if len(beginning) < HEADER_BYTES or beginning[0] != HEADER_BYTES:
        return None
    return Stream(key, associated, bytes(beginning[:HEADER_BYTES]), plain_bytes)
