"""Recognises the thumbnailers of Nautilus, Thunar and Dolphin by their command lines."""

import os
import re
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_client.api.thumbnails import cache_in

_RESULT_FOR_GNOME: Final = b"/tmp/gnome-desktop-thumbnailer.png"  # in its sandbox
_RESULT_FOR_TUMBLER: Final = re.compile(rb"/.*/tumbler-\w{6}\.png")


class Kind(Enum):
    """Who opens the picture."""

    GNOME = auto()  # gdk-pixbuf-thumbnailer in GNOME's sandbox
    TUMBLER = auto()  # the service of Xfce. If it cannot open a picture, it starts the next kind
    FOR_TUMBLER = auto()  # gdk-pixbuf-thumbnailer
    KDE = auto()


class Thumbnailer(NamedTuple):
    """``size``: in pixels; 0 if it does not tell.

    ``path``: for GNOME, the picture as the user has reached it, perhaps through a symlink. For Tumbler, the result.
    """

    kind: Kind
    cache: Path
    size: int = 0
    path: bytes = b""


def thumbnailer_of(thread: int) -> Thumbnailer | None:
    """None for all other programs. Raises OSError.

    It blocks while that program waits for a page of this mount, so it must not run in the mount's loop.
    """
    program, *arguments = _words(thread, "cmdline")
    name = os.path.basename(program)
    if name == b"tumblerd":
        return Thumbnailer(Kind.TUMBLER, _cache_of(thread))
    if name.startswith(b"thumbnail.so") or (
        name.startswith((b"kioslave", b"kioworker")) and arguments[1:2] == [b"thumbnail"]
    ):
        return Thumbnailer(Kind.KDE, _cache_of(thread))
    match name, arguments:
        case b"gdk-pixbuf-thumbnailer", [b"-s", size, _, result] if size.isdigit():
            return _by_parent(thread, int(size), result)
    return None


def _by_parent(thread: int, size: int, result: bytes) -> Thumbnailer | None:
    """Users and scripts can run gdk-pixbuf-thumbnailer, too, and expect its own result."""
    parent = int(Path(f"/proc/{thread}/stat").read_bytes().rpartition(b")")[2].split()[1])
    words = _words(parent, "cmdline")
    name = os.path.basename(words[0])
    if name == b"tumblerd" and _RESULT_FOR_TUMBLER.fullmatch(result):
        return Thumbnailer(Kind.FOR_TUMBLER, _cache_of(parent), size, result)
    bound = [words[at + 1] for at, word in enumerate(words[:-1]) if word == b"--ro-bind"]
    if name == b"bwrap" and result == _RESULT_FOR_GNOME and bound:
        return Thumbnailer(Kind.GNOME, _cache_of(parent), size, bound[-1])
    return None


def _cache_of(thread: int) -> Path:
    """The desktop can have another environment than the mount."""
    pairs = (os.fsdecode(each).partition("=") for each in _words(thread, "environ"))
    return cache_in({name: value for name, _, value in pairs})


def _words(thread: int, file: str) -> list[bytes]:
    return Path(f"/proc/{thread}/{file}").read_bytes().removesuffix(b"\0").split(b"\0")
