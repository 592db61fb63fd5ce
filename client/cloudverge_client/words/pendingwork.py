"""The changes that a mount has not uploaded yet, in words for the user. Pure.

The mount uses these words in its status report, and ``cv status`` prints them.
"""

from collections.abc import Mapping
from typing import Any

from humanize import naturalsize

from cloudverge_protocol.plurals import count_in_words
from cloudverge_protocol.translation import _, current_language


def size_in_words(size_bytes: float) -> str:
    """The size in the unit that suits it, such as "1.5 MiB"."""
    number, unit = naturalsize(size_bytes, binary=True).split()
    prefix = "" if unit.startswith("Byte") else unit.removesuffix("B")
    number = number.replace(".", current_language().decimal_mark)
    return _("%(number)s %(prefix)sB", number=number, prefix=prefix)


def pending_in_words(status: Mapping[str, Any]) -> str:
    """The files and changes that the mount has still to upload; empty if there are none."""
    files, entries = status["pending_files"], status["pending_entries"]
    size = size_in_words(status["pending_bytes"])
    told = [f"{count_in_words(files, 'file')} ({size})"] if files else []
    told += [count_in_words(entries, "change")] if entries else []
    return " and ".join(told)


def fetching_in_words(status: Mapping[str, Any]) -> str:
    """What the mount has still to download for its pins; empty if it has all."""
    pinned = status.get("pinned", {})
    if pinned.get("files_to_fetch"):
        return (
            f"{count_in_words(pinned['files_to_fetch'], 'file')} ({size_in_words(pinned['bytes_to_fetch'])})"
        )
    if pinned.get("upload_progress"):
        return "files that another device is uploading"
    return "" if pinned.get("is_complete", True) else "lists of files"


def pinned_in_words(status: Mapping[str, Any]) -> str:
    """The state of the pins of a mount; empty if it has none."""
    pinned = status.get("pinned", {})
    if not pinned.get("pins"):
        return ""
    left = fetching_in_words(status)
    state = f"still to download: {left}" if left else "all files are on this device"
    if deleted := pinned.get("deleted"):
        state += f"; {count_in_words(deleted, 'path')} deleted: see cv pin"
    return f"{count_in_words(pinned['pins'], 'path')}, {size_in_words(pinned['bytes'])}; {state}"
