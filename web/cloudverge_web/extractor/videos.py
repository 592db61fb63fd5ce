"""The date and size of a video in MP4 or QuickTime, and the date of an AVI file. Only their headers are read."""

import re
import struct
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import BinaryIO, Final

from cloudverge_web.extractor.photos import END_BYTES, Found, tail_of, wall_clock_s

BOXES_MAX: Final = 100  # within one box
METADATA_BYTES: Final = 16 * 1024
_FROM_1904_S: Final = 2_082_844_800
_FIRST_BOXES: Final = (b"ftyp", b"moov", b"mdat", b"wide", b"free", b"skip", b"pnot")
_LOCAL_TIME: Final = re.compile(rb"quicktime\.creationdate.*?(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)", re.DOTALL)
_AVI_TIME: Final = re.compile(rb"(?:IDIT|ICRD).\0\0\0([ -~]+)", re.DOTALL)  # a chunk with its length and text


def video_facts(file: BinaryIO, size: int) -> Found:
    """The time, width and height; none of them for other formats. Raises any exception if the file is damaged."""
    start = file.read(12)
    if start[8:] == b"AVI ":
        return _avi_time_s(file, size), 0, 0
    if start[4:8] not in _FIRST_BOXES:
        return None, 0, 0
    movie = next(span for kind, span in _boxes(file, range(size)) if kind == b"moov")
    created_s, local_s, sides = None, None, (0, 0)
    for kind, span in _boxes(file, movie):
        if kind == b"mvhd":
            header = file.read(12)
            created_s = int.from_bytes(header[4:] if header[0] else header[4:8])
            if created_s >= _FROM_1904_S:  # some programs count from 1970
                created_s -= _FROM_1904_S
        elif kind == b"trak" and any(inner == b"tkhd" for inner, _ in _boxes(file, span)):
            sides = max(sides, _sides(file.read(96)))
        # An iPhone adds the time on its clock. Its other time is in UTC, and changes with each export.
        elif kind in (b"meta", b"udta") and (
            found := _LOCAL_TIME.search(file.read(min(len(span), METADATA_BYTES)))
        ):
            local_s = wall_clock_s(found[1].decode())
    return local_s or created_s, *sides


def _avi_time_s(file: BinaryIO, size: int) -> int | None:
    """Most cameras write "Mon Mar  3 09:44:56 2008", and the others begin with the year."""
    for found in _AVI_TIME.finditer(file.read(END_BYTES) + tail_of(file, size)):
        written = found[1].decode().strip()
        with suppress(ValueError):
            written = str(datetime.strptime(written, "%a %b %d %H:%M:%S %Y"))
        if taken_s := wall_clock_s(written):
            return taken_s
    return None


def _boxes(file: BinaryIO, span: range) -> Iterator[tuple[bytes, range]]:
    """The kind of each box and the place of its contents, at whose start the file then is."""
    at = span.start
    for _ in range(BOXES_MAX):
        if at + 8 > span.stop:
            return
        file.seek(at)
        length, kind = struct.unpack(">L4s", file.read(8))
        at += int.from_bytes(file.read(8)) if length == 1 else length or span.stop - at
        yield kind, range(file.tell(), min(at, span.stop))


def _sides(track_header: bytes) -> tuple[int, int]:
    cosine, width, height = struct.unpack_from(">l32xH2xH", track_header, 52 if track_header[0] else 40)
    return (width, height) if cosine else (height, width)
