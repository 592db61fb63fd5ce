"""Finds the shares, links and versions that a move to another space would leave behind."""

from collections import deque
from typing import Final, NamedTuple

import trio

from cloudverge_client.api.files import Files, Path, text_of, unless_gone
from cloudverge_protocol.translation import ngettext
from cloudverge_web.pages.selections import Selection, relocated
from cloudverge_web.pages.sharerows import ShareRow, people_first, share_row
from cloudverge_web.pages.sharing import given_in
from cloudverge_web.views import shown
from cloudverge_web.visits import Visit

# The versions of each file take a request.
CHECKED_MAX: Final = 200
CHECKED_WITHIN_S: Final = 5.0


class LeftBehind(NamedTuple):
    """Each share and each count of versions comes with its path from the folder of the selection."""

    shares: list[tuple[str, ShareRow]]
    has_all_shares: bool
    versions: list[tuple[str, str]]
    has_all_versions: bool


async def left_behind(visit: Visit, selection: Selection) -> LeftBehind:
    """As far as the user may know it. Raises CloudVergeError."""
    parts, places = (await relocated(visit, selection)).parts, dict(await visit.places())
    is_owner = all(getattr(places.get(each.place), "role", "") == "owner" for each in parts)
    until_s = trio.current_time() + CHECKED_WITHIN_S
    versions = [await _versions(await visit.files(each.place), each, until_s) for each in parts]
    return LeftBehind(
        [share for each in parts for share in await _shares(visit, each)],
        is_owner,
        [version for found, _ in versions for version in found],
        all(is_whole for _, is_whole in versions),
    )


async def _shares(visit: Visit, selection: Selection) -> list[tuple[str, ShareRow]]:
    people, place, depth = visit.device.people, selection.place, len(selection.folder)
    grants = [] if place.grant else [each for each in await given_in(people, place) if not each.deleted]
    listed = await people.inodes(await visit.ticket(place), list({each.root for each in grants}))
    below = {each.ino: each.names[depth:] for each in listed.files if each.names[:depth] == selection.folder}
    return [
        (_text(path), share_row(each))
        for each in people_first(grants)
        if (path := below.get(each.root)) and path[0] in selection.items
    ]


async def _versions(files: Files, selection: Selection, until_s: float) -> tuple[list[tuple[str, str]], bool]:
    """Also returns whether all files were checked."""
    due, found = deque[Path]((name,) for name in selection.items), list[tuple[str, str]]()
    has_skipped = False
    for _ in range(CHECKED_MAX):
        if not due or trio.current_time() > until_s:
            break
        below = due.popleft()
        with unless_gone():
            inode = await files.find(path := (*selection.folder, *below))
            if not inode.is_dir:
                if count := sum(not each["is_current"] for each in await files.past.versions(text_of(path))):
                    found.append(
                        (_text(below), ngettext("%(num)s earlier version", "%(num)s earlier versions", count))
                    )
            elif inode.entries > CHECKED_MAX:
                has_skipped = True
            else:
                due += [(*below, name) for name, _ in await files.children(inode)]
    return found, not (due or has_skipped)


def _text(path: Path) -> str:
    return "/".join(map(shown, path))
