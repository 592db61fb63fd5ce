"""What a client says about the file that it sends: its length, checksum and time. Pure."""

import hashlib
import re
import zlib
from collections.abc import Mapping
from decimal import Decimal
from email.utils import mktime_tz, parsedate_tz
from typing import Final

from cloudverge_protocol.errors import Code, Refused

HASHES: Final = {"md5": "md5", "sha1": "sha1", "sha256": "sha256", "sha3-256": "sha3_256"}
SECONDS: Final = re.compile(r"-?[0-9]{1,20}(\.[0-9]{0,20})?")
TIME_NS_MAX: Final = 2**63 - 1


def time_ns_of(text: str) -> int:
    """A time in Unix seconds, possibly with a fraction, or an HTTP date. Raises Refused(INVALID)."""
    text = text.strip()
    if SECONDS.fullmatch(text):
        time_ns = int(Decimal(text) * 10**9)
    elif (date := parsedate_tz(text)) and 0 < date[0] <= 9999:
        time_ns = mktime_tz(date) * 10**9
    else:
        raise Refused(Code.INVALID, f"{text[:50]!r} is not a time: send the seconds since 1970")
    return max(-TIME_NS_MAX, min(time_ns, TIME_NS_MAX))


def check_length(headers: Mapping[str, str], name: str, size: int) -> None:
    """Raise Refused(INVALID) if this header names another size."""
    told = headers.get(name, str(size))
    if told != str(size):
        raise Refused(Code.INVALID, f"{size} bytes have arrived instead of {told}: send the file again")


class Checksums:
    """Compares contents with ``OC-Checksum``, such as ``SHA1:0a4d...``. Unknown algorithms are ignored."""

    def __init__(self, headers: Mapping[str, str]) -> None:
        pairs = (each.partition(":") for each in headers.get("oc-checksum", "").lower().split())
        self.wanted = {kind: value for kind, _, value in pairs if value and kind in (*HASHES, "adler32")}
        self._hashes = {
            kind: hashlib.new(HASHES[kind], usedforsecurity=False) for kind in self.wanted if kind in HASHES
        }
        self._adler = 1

    def update(self, data: bytes) -> None:
        """Take the next bytes."""
        for each in self._hashes.values():
            each.update(data)
        if "adler32" in self.wanted:
            self._adler = zlib.adler32(data, self._adler)

    def check(self) -> None:
        """Raise Refused(INVALID) if the bytes had another checksum."""
        for kind, value in self.wanted.items():
            found = self._hashes[kind].hexdigest() if kind in HASHES else f"{self._adler:x}"
            if found.lstrip("0") != value.lstrip("0"):
                raise Refused(Code.INVALID, f"the file does not match its {kind} checksum: send it again")

    def computed(self) -> dict[str, str]:
        """The hashes of the bytes, by their names in ``oc:checksums``. Adler-32 is too weak to tell files apart."""
        return {kind.upper(): each.hexdigest() for kind, each in self._hashes.items()}
