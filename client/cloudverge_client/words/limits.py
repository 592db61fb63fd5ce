"""The limits of a mount as users write and read them. Pure."""

from collections.abc import Mapping
from typing import Final

from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.typed import Ambiguous, parse_size

RATES: Final = ("upload", "download")
# The lowest allowed limits, in bytes or bytes per second. Below these, saving a document or renewing a session would
# fail.
LEAST: Final = {"cache": 1 << 20, "unsent": 64 << 20, "upload": 16 << 10, "download": 16 << 10}
# A limit below this turns the disk cache off, because the two files to which the cache appends would not fit.
USED_CACHE_BYTES: Final = 64 << 20
# A test compares these texts with the real defaults, which are in the package ``filedata``.
DEFAULTS: Final = {
    "cache": "2.0 GiB",
    "unsent": "free space less 2.0 GiB",
}


def parse_limits(texts: Mapping[str, str]) -> dict[str, int]:
    """Parse the limits among these mount options, in bytes. 0 stands for the default. Raises Refused."""
    return {name: _parse(name, text) for name, text in texts.items() if name in LEAST}


def _parse(name: str, text: str) -> int:
    word = text.strip().lower()
    if word == "default" or (word in ("none", "unlimited") and name in RATES):
        return 0
    try:
        size = parse_size(word.removesuffix("/s") if name in RATES else word)
    except Ambiguous as error:
        raise Refused(Code.INVALID, f"{name}={text} is not clear: {error.message}") from None
    except Refused:
        size = 0
    if not size:
        expected = (
            "bytes for each second, such as 500K or 2M, or none" if name in RATES else "500M, 20G or default"
        )
        off = "; cache=1M switches the disk cache off" if name == "cache" else ""
        raise Refused(Code.INVALID, f"{name}={text} is not a limit: write {expected}{off}")
    if size < LEAST[name]:
        least = limit_in_words(name, LEAST[name]).removesuffix(" (off)")
        raise Refused(
            Code.INVALID, f"{name}={text} is only {limit_in_words(name, size)}: the lowest limit is {least}"
        )
    return size


def limit_in_words(name: str, size: int) -> str:
    """A limit as users read it, such as "2.0 MiB/s"."""
    if not size:
        return "none" if name in RATES else f"{DEFAULTS[name]} (default)"
    if name == "cache" and LEAST[name] <= size < USED_CACHE_BYTES:
        return f"{size_in_words(size)} (off)"
    return size_in_words(size) + ("/s" if name in RATES else "")
