"""Which pictures are photos of the user, and which video belongs to a Live Photo. Pure.

A library that was copied from a NAS has four thumbnails for each photo, such as ``@eaDir/1.jpg/SYNOPHOTO_THUMB_M.jpg``.
An iPhone stores a Live Photo as ``IMG_0001.HEIC`` and ``IMG_0001.MOV``. But its numbers repeat, so equal names alone
do not prove that two files belong together.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

NO_MEDIA: Final = b".nomedia"
MARKERS: Final = (NO_MEDIA, b".noimage")  # such a file leaves out its folder, with all that is below
LIVE_BYTES_MAX: Final = 20 * 1024 * 1024  # a Live Photo's video lasts about three seconds
LIVE_APART_S: Final = 60
# A photo has the local time, and a video often has UTC. Time zones differ by quarters of an hour.
ZONE_STEP_S: Final = 900
ZONE_MAX_S: Final = 14 * 3600

_STILLS: Final = (b"heic", b"heif", b"jpg", b"jpeg")
_MOTIONS: Final = (b"mov", b"mp4")
_OF_PROGRAMS: Final = re.compile(
    rb"\..*|__MACOSX|iPod Photo Cache|.*\.lrdata"  # hidden folders, Apple, Lightroom
    rb"|@eaDir|#recycle|#snapshot|@Recycle|@Recently-Snapshot|@__thumb"  # Synology, QNAP
    rb"|(?i:\$Recycle\.Bin)|RECYCLER|System Volume Information"  # Windows
    rb"|appdata_oc[a-z0-9]{10}|files_trashbin|files_versions",  # Nextcloud
    re.DOTALL,
)
_APPLE_LIBRARIES: Final = (b".photoslibrary", b".photolibrary", b".aplibrary")
_APPLE_ORIGINALS: Final = (b"originals", b"masters")


class Shot(NamedTuple):
    """A photo or video, with its date on the timeline."""

    name: bytes
    at_s: int
    size: int


def is_of_program(name: bytes, above: bytes) -> bool:
    """Whether a folder has thumbnails, earlier versions or deleted files. ``above``: the name of its parent."""
    if above.endswith(_APPLE_LIBRARIES):
        return name.lower() not in _APPLE_ORIGINALS
    return bool(_OF_PROGRAMS.fullmatch(name))


def related_names(name: bytes) -> set[bytes]:
    """This name, and those that the parts of its Live Photo could have."""
    stem, _, ending = name.rpartition(b".")
    endings = (*_STILLS, *_MOTIONS)
    if ending not in (spelled := {*endings, *(each.upper() for each in endings)}):
        return {name}
    return {b"%s.%s" % (stem, each) for each in spelled}


def live_videos(related: Iterable[Shot]) -> dict[bytes, bytes]:
    """The name of the video for each Live Photo, among files of one folder with related names.

    A video belongs to one photo only. Else deleting a converted JPEG would take the video from its HEIC.
    """
    shots = sorted(related, key=lambda each: (each.name.lower(), each.name), reverse=True)
    photos = {video.name: photo.name for video in shots for photo in shots if _is_pair(photo, video)}
    return {photo: video for video, photo in photos.items()}


def _is_pair(photo: Shot, video: Shot) -> bool:
    apart_s = abs(photo.at_s - video.at_s)
    return (
        photo.name.rpartition(b".")[2].lower() in _STILLS
        and video.name.rpartition(b".")[2].lower() in _MOTIONS
        and video.size <= LIVE_BYTES_MAX
        and apart_s <= ZONE_MAX_S + LIVE_APART_S
        and (apart_s + LIVE_APART_S) % ZONE_STEP_S <= 2 * LIVE_APART_S
    )
