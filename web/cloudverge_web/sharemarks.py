"""The marks on shared files and folders in a list, and at the title of a folder."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from cloudverge_client.account.answers import Grant
from cloudverge_client.api.files import Files, Path
from cloudverge_client.words.reach import UPLOADS, holder_of
from cloudverge_protocol.displaynames import person
from cloudverge_protocol.translation import _
from cloudverge_web.devices import Place
from cloudverge_web.visits import Visit

NAMED_MAX: Final = 3


class Mark(NamedTuple):
    """An icon, and the text for its title."""

    icon: str
    words: str


async def marks_in(visit: Visit, place: Place) -> dict[int, Mark]:
    """By inode number. A guest sees none, and an editor only those of their own shares."""
    await visit.places()
    found = defaultdict[int, list[Grant]](list)
    for each in visit.device.given:
        if each.space == place.space:
            found[each.root].append(each)
    return {ino: mark_of(grants) for ino, grants in found.items()}


async def mark_inside(visit: Visit, place: Place, files: Files, folder: Path) -> Mark | None:
    """For a folder that is shared, or lies in one. A link for uploads does not reach into subfolders."""
    if isinstance(found := dict(await visit.places()).get(place), Grant):
        return Mark("team", _("Shared by %(name)s", name=person(found.by, found.by_name)))
    *above, own = (each.ino for each in await files.chain(folder))
    grants = [
        each
        for each in visit.device.given
        if each.space == place.space and (each.root == own or (each.root in above and each.label != UPLOADS))
    ]
    return mark_of(grants) if grants else None


def mark_of(grants: Sequence[Grant]) -> Mark:
    """For the shares and links of one item. Pure."""
    named = [each for each in grants if each.kind != "link" and each.label != UPLOADS]
    names = sorted({holder_of(each) for each in named})
    if not names:
        return Mark("link", _("Shared by a link"))
    listed = ", ".join(names[:NAMED_MAX])
    if len(names) > NAMED_MAX:
        listed = _("%(names)s and %(count)s more", names=listed, count=len(names) - NAMED_MAX)
    if len(named) < len(grants):
        return Mark("team", _("Shared with %(names)s and by a link", names=listed))
    return Mark("team", _("Shared with %(names)s", names=listed))
