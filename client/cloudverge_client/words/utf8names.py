"""Names of files for programs that know only UTF-8: Nextcloud's apps, and readers of zip files. Pure.

Each byte B that is not UTF-8 becomes the private character U+EF00 + B. If a name contains such a private character
already, each of its three UTF-8 bytes is escaped in that way. So no two names get the same form.
"""

import re
from hashlib import blake2b
from typing import Final

from cloudverge_protocol.ids import NAME_MAX

FIRST: Final = 0xEF00
ENDING_BYTES: Final = 20
STEM_BYTES: Final = 200
_FOR_APPS: Final = re.compile("[\udc80-\udcff\uef80-\uefff]")
_FOR_ZIP: Final = re.compile("[\udc80-\udcff\uef80-\uefff\\\\\uef5c]")
_ESCAPE: Final = re.compile(rb"\xee[\xbe\xbf][\x80-\xbf]")
_SHORTENED: Final = re.compile(rb"~[0-9a-f]{16}(\.[^.]*)?\Z")


def for_apps(name: bytes) -> bytes:
    """The name that apps see."""
    return _escaped(name, _FOR_APPS)


def for_zip(name: bytes) -> bytes:
    """Like ``for_apps``, but it also escapes backslashes, which separate folders on Windows."""
    return _escaped(name, _FOR_ZIP)


def from_apps(name: bytes) -> bytes:
    """The reverse of ``for_apps``, unless the name was shortened."""
    return _ESCAPE.sub(lambda found: bytes([ord(found[0].decode()) - FIRST]), name)


def may_be_shortened(name: bytes) -> bool:
    """Whether this name may be the shortened form of one that became too long by escaping.

    Only a listing of its folder can tell which name it stands for.
    """
    return _SHORTENED.search(name) is not None


def cut(name: bytes, most: int) -> bytes:
    """At most this many bytes of a name, without a part of a character at the end."""
    text = name.decode(errors="surrogateescape")
    while len(name) > most:
        text = text[:-1]
        name = text.encode(errors="surrogateescape")
    return name


def _escaped(name: bytes, odd: re.Pattern[str]) -> bytes:
    def escape(found: re.Match[str]) -> str:
        return "".join(chr(FIRST + byte) for byte in found[0].encode(errors="surrogateescape"))

    text = name.decode(errors="surrogateescape")
    whole = odd.sub(escape, text).encode()
    if whole == name or len(whole) <= NAME_MAX:
        return whole
    plain = odd.sub("_", text).encode()
    _, dot, ending = plain.rpartition(b".")
    ending = dot + ending if dot and len(ending) < ENDING_BYTES else b""
    digest = blake2b(name, digest_size=8).hexdigest().encode()
    return b"%s~%s%s" % (cut(plain.removesuffix(ending), STEM_BYTES), digest, ending)
