"""Moves and copies files and folders, also to another space. Nothing is replaced.

Between spaces, a move is a copy. The source goes to the trash only when the copy is stored, and only if it has not
changed meanwhile (I26). A copy that fails is removed.

Example: Ann moves the folder docs to her team's space, while Bob saves docs/report.odt. The copy may lack his change.
So the source stays, too, and Ann gets an error that says so.
"""

import os
import secrets
import stat
from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from cloudverge_client.api.files import Check, Files, Path, caller_in, text_of
from cloudverge_client.api.upload import WRITE_BYTES, NewFile, free_name
from cloudverge_client.operations.deleters import new_deletion
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

ENTRIES_MAX: Final = 200_000  # the most files and folders in a tree that goes to another space
CLEAN_UP_S: Final = 60.0


class Destination(NamedTuple):
    """The folder at ``path`` of ``files``.

    ``root`` is the inode number that members of the space see for the top of ``files``. It differs from ``ROOT_INODE``
    if ``files`` is a shared folder.
    """

    files: Files
    path: Path
    root: int = ROOT_INODE


async def transfer(source: Files, path: Path, to: Destination, *, is_move: bool) -> bytes:
    """Move or copy the file or folder at ``path``. Call ``store`` in both spaces afterwards.

    Returns its new name. If its own name is in use there, the new one has a number, as in "photo (2).jpg".
    """
    target, inode = to.files, await source.find(path)
    folder, is_same = await target.find_folder(to.path), source is target
    if is_same and is_move and path[:-1] == to.path:
        return path[-1]
    if is_same and is_move and to.path[: len(path)] == path:
        raise _into_itself(path)
    name = await target.fs.runner.change(free_name, target, folder.ino, path[-1])
    if is_same:
        await (source.move(path, folder, name) if is_move else source.copy(inode, folder, name))
        return name
    entries = await _entries_for(source, path, to, is_move=is_move)
    await _copy(source, entries, target, folder, name)
    if is_move:
        await _remove_if_unchanged(source, path, entries)
    return name


async def move_between(source: Files, path: Path, to: Destination, name: bytes, check: Check) -> Inode:
    """Move to exactly this name in another space, and return the copy. ``check`` tests conditions on the source."""
    target, entries = to.files, await _entries_for(source, path, to, is_move=True)
    # One check is enough, because ``_remove_if_unchanged`` notices any later change of the source.
    await source.fs.runner.change(check)
    above, folder = await source.find(path[:-1]), await target.find_folder(to.path)
    # Copy a folder under a temporary name first. Otherwise a sync app whose request has timed out could take the
    # half-copied folder for the moved one.
    own = b".cv-copy-%s" % secrets.token_hex(8).encode() if entries[()].is_dir else name
    made = await _copy(source, entries, target, folder, own)
    if own != name:
        try:
            await target.move((*to.path, own), folder, name)
        except BaseException:
            await _discard(target, folder, own)
            raise
        await target.store(folder)
    try:
        await _remove_if_unchanged(source, path, entries)
    finally:
        await source.store(above)
    return made


async def _entries_for(source: Files, path: Path, to: Destination, *, is_move: bool) -> dict[Path, Inode]:
    """List all that must be copied. Raises Refused if it cannot go to the destination."""
    if is_move:
        # Fails before anything is copied if the user may not remove the source.
        await source.hold((await source.find(path[:-1])).ino, path[-1])
    entries = await _entries(source, path, await source.find(path))
    # A share and its space can show the same folders, so the target may lie inside the source.
    if source.session.space == to.files.session.space:
        way = {to.root, *(each.ino for each in await to.files.chain(to.path))}
        if way & {each.ino for each in entries.values()}:
            raise _into_itself(path)
    return entries


async def _remove_if_unchanged(files: Files, path: Path, entries: dict[Path, Inode]) -> None:
    if await _states(await _entries(files, path, await files.find(path))) != await _states(entries):
        raise _changed(path)
    await _remove_copied(files, path, entries)


def _changed(path: Path) -> Refused:
    return Refused(Code.STALE, f"{text_of(path)} was changed while it was copied, so it stays here, too")


async def _remove_copied(files: Files, path: Path, entries: dict[Path, Inode]) -> None:
    """Move the copied files and folders of the source to the trash.

    Others can still write there, so each file is checked for changes in the same attempt that removes it.
    """
    above, unlinked = await files.find(path[:-1]), set[int]()
    deletion = new_deletion()

    def remove_file(folder: int, at: Path, copied: Inode) -> None:
        there = files.held(folder, at[-1])
        if there is None:
            return
        now = files.fs.view.shown(there)
        # Removing one hard link changes the ctime of the others. That must not count as a change of the file.
        is_touched = now.ctime_ns != copied.ctime_ns and now.ino not in unlinked
        if is_touched or (now.ino, now.size, now.mtime_ns) != (copied.ino, copied.size, copied.mtime_ns):
            raise _changed(at)
        files.fs.names.try_trash(folder, at[-1], deletion)
        unlinked.add(now.ino)

    with trio.CancelScope(shield=True):  # a caller's timeout must not leave the folder half removed
        async for below, inode in paced(reversed(entries.items())):
            await trio.lowlevel.checkpoint()  # the web server's other users share this loop
            at, folder = (*path, *below), entries[below[:-1]] if below else above
            try:
                if inode.is_dir:
                    await files.fs.names.rmdir(folder.ino, at[-1], trashed=True, deletion=deletion)
                else:
                    await files.fs.runner.change(remove_file, folder.ino, at, inode)
                # If a kernel uses this space, the inode would otherwise stay as an orphan, and count for the quota.
                await files.fs.names.forget([(inode.ino, 1)])
            except Refused as error:
                if error.code != Code.NOT_FOUND:
                    raise _changed(at) if error.code == Code.NOT_EMPTY else error from None


def _into_itself(path: Path) -> Refused:
    return Refused(Code.INVALID, f"{text_of(path)} cannot go into itself: choose another folder")


async def _entries(files: Files, path: Path, top: Inode) -> dict[Path, Inode]:
    """``top`` and all below it by their paths from there, each folder before its contents."""
    found: list[tuple[Path, Inode]] = [((), top)]
    async for below, inode in paced(found):  # the loop appends to the list that it iterates over
        if inode.is_dir:
            found += [((*below, name), child) async for name, child in paced(await files.children(inode))]
        elif not (inode.is_file or stat.S_ISLNK(inode.mode)):
            raise Refused(
                Code.NOT_SUPPORTED, f"{text_of((*path, *below))} is a special file: move it with a mount"
            )
        if len(found) > ENTRIES_MAX:
            raise Refused(Code.TOO_BIG, f"{text_of(path)} has over {ENTRIES_MAX} files: take it in parts")
    return dict(found)


async def _states(entries: dict[Path, Inode]) -> Collection[object]:
    return {
        (path, each.ino, each.size, each.mtime_ns, each.ctime_ns)
        async for path, each in paced(entries.items())
    }


async def _copy(
    source: Files, entries: dict[Path, Inode], target: Files, folder: Inode, name: bytes
) -> Inode:
    made: dict[Path, Inode] = {}
    try:
        with target.noticing_refusals():
            async for below, inode in paced(entries.items()):
                parent, own = (made[below[:-1]], below[-1]) if below else (folder, name)
                made[below] = await _copy_one(source, inode, target, parent, own)
            # Set the attributes last, because each new name changes the mtime of its folder.
            async for below, inode in paced(entries.items()):
                await _copy_attributes(source, inode, target, made[below])
            await target.store(made[()])
    except BaseException:
        if made:
            await _discard(target, folder, name)
        raise
    return made[()]


async def _discard(target: Files, folder: Inode, name: bytes) -> None:
    with trio.move_on_after(CLEAN_UP_S, shield=True), suppress(CloudVergeError):
        # Use the trash, because others may have put files into the partial copy.
        await target.remove(folder, name, trashed=True)


async def _copy_one(source: Files, inode: Inode, target: Files, parent: Inode, name: bytes) -> Inode:
    if inode.is_dir:
        return await target.make_folder(parent, name)
    if not inode.is_file:
        return await target.fs.symlink(
            parent.ino, name, await source.fs.readlink(inode.ino), caller_in(parent)
        )
    new = await NewFile.begin(target, parent)
    try:
        async with source.opened(inode) as fh:
            row, _, contents = await source.current(inode.ino)
            while new.received < row.size:
                data = b"".join(await source.read_unchanged(fh, contents, new.received, WRITE_BYTES))
                if not data:
                    raise Refused(
                        Code.STALE, f"{os.fsdecode(name)} was changed while it was copied: try again"
                    )
                await new.write(data)
        return await new.finish(name, row.mtime_ns, must_be_new=True)
    finally:
        await new.close()


async def _copy_attributes(source: Files, inode: Inode, target: Files, made: Inode) -> None:
    """Copy the mode, the mtime and the ``user.`` attributes. Owners and ACLs mean nothing in another space."""
    if inode.is_dir or inode.is_file:
        for key in await source.fs.listxattr(inode.ino):
            if key.startswith(b"user."):
                await target.fs.setxattr(made.ino, key, await source.fs.getxattr(inode.ino, key), 0)
        wanted = SetattrRequest(mode=inode.mode & 0o777, mtime_ns=inode.mtime_ns)
        await target.fs.setattr(made.ino, wanted, caller_in(made))
