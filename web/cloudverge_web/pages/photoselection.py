"""Reads the marked tiles of the timeline, which can be in many folders and spaces.

A tile's value is its place and path, such as ``7/phone/1.HEIC``. A Live Photo adds a space and the name of its video.
So an action only reaches a video that the page has shown as a part of the photo, whatever the index says by then.
"""

import os
from itertools import takewhile

from cloudverge_client.api.files import Path, checked_name, unless_gone
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_web.devices import Place
from cloudverge_web.pages.forms import Form, outdated
from cloudverge_web.pages.selections import Selection, joined
from cloudverge_web.views import path_in, where
from cloudverge_web.visits import Visit
from cloudverge_web.zipstream import Zip

Marked = dict[tuple[Place, Path], list[bytes]]  # the names in each folder


def located(key: str) -> tuple[Place, Path]:
    """The place and the path in a value of a form. Raises Refused."""
    return where(os.fsencode(f"/files/{key}"))


def marked_in(form: Form) -> Marked:
    """With the videos of Live Photos if the form asks for them. Raises Refused."""
    marked = Marked()
    for value in form.texts("item"):
        key, _, video = value.partition(" ")
        (place, path), videos = located(key), path_in(os.fsencode(video)) if form.text("videos") else ()
        if not path:
            raise outdated()
        marked.setdefault((place, path[:-1]), []).extend(map(checked_name, (path[-1], *videos)))
    if not marked:
        raise Refused(Code.INVALID, "select photos first")
    return marked


async def selection_of(visit: Visit, marked: Marked, origin: str) -> Selection:
    """Those that are still files. A folder that has taken the name of a photo must not be deleted in its place."""
    parts = list[Selection]()
    for (place, path), names in marked.items():
        files, items, ino = await visit.files(place), dict[bytes, int](), ROOT_INODE
        with unless_gone():
            ino = (await files.find_folder(path)).ino
            async for name in paced(names):
                with unless_gone():
                    if (inode := await files.fs.lookup(ino, name)).is_file:
                        items[name] = inode.ino
        parts.append(Selection(place, path, items, folder_ino=ino, origin=origin))
    return joined([each for each in parts if each.items] or parts[:1])


async def zip_of(visit: Visit, selection: Selection) -> Zip:
    """Two cameras use the same names, so the zip file keeps the folders in which the paths differ."""
    parts, names = selection.parts, await visit.named_places()
    paths = [(_zipped_name(each.place, names.get(each.place, "")), *each.folder) for each in parts]
    common = len(list(takewhile(lambda level: len(set(level)) == 1, zip(*paths, strict=False))))
    files = await visit.files(selection.place)
    made = Zip(files, (), await files.find(()), b"photos")
    for part, path in zip(parts, paths, strict=True):
        files = await visit.files(part.place)
        made.include(files, part.items, await files.find_folder(part.folder), path[common:])
    return made


def _zipped_name(place: Place, name: str) -> bytes:
    """Others choose the name of a shared folder, and it must not lead out of the unpacked folder."""
    return os.fsencode(name if name.strip(".") and "/" not in name else str(place))
