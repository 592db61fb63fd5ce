"""The date and size of a photo. No pixel is decoded."""

import io
import os
import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import BinaryIO, Final

from PIL import ExifTags, Image

from cloudverge_web.extractor import is_plausible
from cloudverge_web.workerpipe import CONFINED

try:
    import pillow_heif
except ImportError:  # it is optional, because its wheels are under the GPL
    pillow_heif = None  # type: ignore[assignment]

FORMATS: Final = ("JPEG", "PNG", "WEBP", "GIF", "BMP", "TIFF", "HEIF", "AVIF")
END_BYTES: Final = 128 * 1024
_SIDEWAYS: Final = (5, 6, 7, 8)

Found = tuple[int | None, int, int]


def open_picture(file: BinaryIO) -> Image.Image:
    """A picture of any size. A caller that decodes it must check its size first."""
    # libheif has had holes that run a picture's code. Pillow goes by the contents, so any name can reach it.
    if pillow_heif is not None and CONFINED in os.environ:
        pillow_heif.register_heif_opener()
    Image.init()
    Image.MAX_IMAGE_PIXELS = None
    return Image.open(file, formats=[each for each in FORMATS if each in Image.OPEN])


def photo_facts(file: BinaryIO, size: int) -> Found:
    """The time on the camera's clock, the width and the height. Raises any exception if the file is damaged."""
    start = file.read(12)
    # The libraries for HEIF, AVIF and WebP want the whole file, but its metadata is nearly always at one end.
    if (start[4:8] == b"ftyp" or start[8:] == b"WEBP") and size > 2 * END_BYTES:
        head, tail = start + file.read(END_BYTES - len(start)), _tail(file, size)
        with suppress(Exception):
            found = _facts(io.BytesIO(head.ljust(size - END_BYTES, b"\0") + tail), size)
            if found[0] is not None or b"Exif" not in head:
                return found
    return _facts(file, size)


def _tail(file: BinaryIO, size: int) -> bytes:
    file.seek(max(0, size - END_BYTES))
    return file.read(END_BYTES)


def _facts(file: BinaryIO, size: int) -> Found:
    with open_picture(file) as image:
        taken_s, (width, height) = None, image.size
        if image.format == "PNG" and "exif" not in image.info:
            _, is_behind_pixels, chunk = _tail(file, size).rpartition(b"eXIf")
            if is_behind_pixels:
                image.info["exif"] = chunk
        with suppress(Exception):  # a picture with damaged metadata is still a picture
            exif = Image.Image.getexif(image)  # the method of PNG files would decode them
            if (
                exif.get(ExifTags.Base.Orientation) in _SIDEWAYS and image.format != "TIFF"
            ):  # Pillow turns those
                width, height = height, width
            tags = dict(exif) | exif.get_ifd(ExifTags.IFD.Exif)
            taken_s = wall_clock_s(tags.get(ExifTags.Base.DateTimeOriginal))
            taken_s = taken_s or wall_clock_s(tags.get(ExifTags.Base.DateTimeDigitized))
        return taken_s, width, height


def wall_clock_s(written: object) -> int | None:
    """A time such as "2019:07:14 18:30:00", with any separators and without its time zone."""
    with suppress(ValueError):
        year, month, day, hour, minute, second = map(
            int, [*re.findall(r"\d{1,4}", str(written)), 0, 0, 0][:6]
        )
        # Some phones call the first hour of a day 24.
        seconds = int(datetime(year, month, day, hour % 24, minute, second, tzinfo=UTC).timestamp())
        return seconds if is_plausible(seconds) else None
    return None
