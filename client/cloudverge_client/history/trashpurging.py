"""Deletes entries of the trash for good: those that a user has chosen in a list, or all that the list had."""

import os
from collections.abc import Sequence

from msgspec.structs import replace

from cloudverge_client.history.pastfiles import PastFiles
from cloudverge_client.history.purging import AT_ONCE, Send
from cloudverge_client.history.trashpages import TrashPages, TrashSource
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import InodeId, SpaceId
from cloudverge_protocol.messages import Deleted, Purge, Trash
from cloudverge_protocol.moments import present


async def empty_trash(meta: TrashSource, send: Send, form: Purge) -> None:
    """Purge each entry that was deleted up to the seq ``form.until``, and then the hidden short-lived states.

    ``form`` is a template without inodes.
    """
    before = None
    # Repeat, because the trash lists only the last backup or log of each name, and a purge can uncover an earlier one.
    while True:
        listed, refusal = (0, 0), None
        async for page in TrashPages(meta, Trash(form.space, until=form.until)):
            entries = [each.deleted for each in page]
            listed = (
                listed[0] + len(entries),
                hash((listed[1], *((each.item, each.inode.ino) for each in entries))),
            )
            for start in range(0, len(entries), AT_ONCE):
                try:
                    await send(entries_named(form, entries[start : start + AT_ONCE]))
                except Refused as error:
                    if error.code != Code.NOT_FOUND:
                        raise
                    refusal = error  # somebody has just restored one of them; the next round takes the others
        if not listed[0]:
            await send(replace(form, short_lived=True))
            return
        if listed == before:
            raise refusal or Refused(
                Code.BUSY, "a part of the trash could not be deleted: list it, and try again"
            )
        before = listed


def entries_named(form: Purge, entries: Sequence[Deleted]) -> Purge:
    """The request to purge these entries. It names their items, too, because hard links share an inode."""
    inodes = tuple(present(each.inode.ino) for each in entries)
    return replace(form, inodes=inodes, items=tuple(each.item for each in entries))


async def chosen_items(
    meta: TrashSource, files: PastFiles, space: SpaceId, chosen: Sequence[tuple[int, str]]
) -> tuple[int, ...]:
    """The items of the entries that a user chose by inode and path, perhaps from an old list.

    Raises Refused(NOT_FOUND) for an entry that has left the trash. Purging it by its inode alone could remove another
    hard link of the same file.
    """
    inos, listed = {present(number) for number, _ in chosen}, dict[tuple[InodeId, str], int]()
    async for page in TrashPages(meta, Trash(space)):
        listed |= {(ino, path): each.item for path, each in page if (ino := present(each.inode.ino)) in inos}
    items = []
    for number, path in chosen:
        if (item := listed.get((present(number), path))) is not None:
            items.append(item)
            continue
        inside = await files.in_trash([os.fsencode(name) for name in path.split("/") if name])
        if inside is None or present(inside.ino) != present(number):
            raise Refused(
                Code.NOT_FOUND, f"{path} is no longer in the trash at this path: list the trash again"
            )
        if any(ino == present(number) for ino, _ in listed):
            raise Refused(
                Code.NOT_SUPPORTED, f"{path} has another name in the trash: delete its whole folder"
            )
    return tuple(items)
