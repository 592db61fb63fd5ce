"""The side panel of a file or folder: its size, who has access, and its versions."""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

import trio

from cloudverge_client.api.files import Files, Path
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.translation import _
from cloudverge_web.devices import Place
from cloudverge_web.localtexts import local_size
from cloudverge_web.pages.past import versions_of
from cloudverge_web.pages.sharing import sharing_of
from cloudverge_web.thumbnails import Thumbnails
from cloudverge_web.views import row_of, url_of
from cloudverge_web.visits import Visit

FACTS_WITHIN_S: Final = 3.0


async def details_of(
    visit: Visit, place: Place, files: Files, path: Path, inode: Inode, thumbnails: Thumbnails | None
) -> dict[str, Any]:
    """The values for ``details.html``. A folder's size and a photo's facts are left out if they are slow or fail."""
    row, facts = row_of(path[-1] if path else b"", inode), None
    with trio.move_on_after(FACTS_WITHIN_S), suppress(CloudVergeError):
        if inode.is_dir and inode.entries:
            found = await visit.device.people.sizes(await visit.ticket(place), [inode.ino])
            size = local_size(found.sizes[inode.ino]) if inode.ino in found.sizes else ""
            row = row._replace(size=_("at least %(size)s", size=size) if found.partial else size)
        elif thumbnails and inode.is_file and row.kind in ("image", "video"):
            facts = await thumbnails.facts(files, path[-1], inode)
    return {
        "row": row,
        "entries": inode.entries,
        "facts": facts,
        "taken": _clock_time(facts.taken_s) if facts and facts.taken_s is not None else "",
        "access": await sharing_of(visit, place, files, path, is_open=False),
        "versions": await versions_of(files, path) if inode.is_file else [],
        "url": url_of("files", place, path),
        "raw": url_of("raw", place, path),
        "thumb": url_of("thumb", place, path),
    }


def _clock_time(taken_s: int) -> str:
    """In ISO format without a time zone, because a camera's clock has none."""
    try:
        return datetime.fromtimestamp(taken_s, UTC).replace(tzinfo=None).isoformat()
    except ValueError, OverflowError, OSError:
        return ""
