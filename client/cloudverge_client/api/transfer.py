"""Moves and copies files and folders, also to another space. Nothing is replaced.

Between spaces, a move is a copy. The source goes to the trash only when the copy is stored, and only if it has not
changed meanwhile. A copy that fails is removed.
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
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

ENTRIES_MAX: Final = 200_000  # of one folder that goes to another space
CLEAN_UP_S: Final = 60.0


class Destination(NamedTuple):
    """A folder. ``root``: the number that the top folder of ``files`` has for the members of its space."""

    files: Files
    path: Path
    root: int = ROOT_INODE


async def transfer(source: Files, path: Path, to: Destination, *, is_move: bool) -> bytes:
    """Move or copy the file or folder at ``path``. Call ``store`` in both spaces afterwards.

    Returns its new name, which has a number if its own is in use.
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
    """Move to exactly this name in another space; returns the copy. ``check``: the conditions on the source."""
    target, entries = to.files, await _entries_for(source, path, to, is_move=True)
    await source.fs.runner.change(check)  # the removal notices each later change
    above, folder = await source.find(path[:-1]), await target.find_folder(to.path)
    # A sync app that has stopped waiting must not take half of a folder for the moved one.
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
    """What must be copied. Raises Refused if it cannot go there."""
    if is_move:
        await source.hold((await source.find(path[:-1])).ino, path[-1])  # fails for a reader, before the copy
    entries = await _entries(source, path, await source.find(path))
    if source.session.space == to.files.session.space:  # a shared folder, and another way to it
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
    """Move these entries to the trash. Others can still write here, so each is checked in the step that removes it."""
    above, unlinked = await files.find(path[:-1]), set[int]()

    def remove_file(folder: int, at: Path, copied: Inode) -> None:
        there = files.held(folder, at[-1])
        if there is None:
            return
        now = files.fs.view.shown(there)
        # Removing one hard link changes the ctime of the others.
        is_touched = now.ctime_ns != copied.ctime_ns and now.ino not in unlinked
        if is_touched or (now.ino, now.size, now.mtime_ns) != (copied.ino, copied.size, copied.mtime_ns):
            raise _changed(at)
        files.fs.names.try_trash(folder, at[-1])
        unlinked.add(now.ino)

    with trio.CancelScope(shield=True):  # a time limit must not leave half of a folder
        async for below, inode in paced(reversed(entries.items())):
            await trio.lowlevel.checkpoint()  # the web server's other users share this loop
            at, folder = (*path, *below), entries[below[:-1]] if below else above
            try:
                if inode.is_dir:
                    await files.fs.names.rmdir(folder.ino, at[-1], trashed=True)
                else:
                    await files.fs.runner.change(remove_file, folder.ino, at, inode)
                await files.fs.names.forget([(inode.ino, 1)])  # or it would still count for the quota
            except Refused as error:
                if error.code != Code.NOT_FOUND:
                    raise _changed(at) if error.code == Code.NOT_EMPTY else error from None


def _into_itself(path: Path) -> Refused:
    return Refused(Code.INVALID, f"{text_of(path)} cannot go into itself: choose another folder")


async def _entries(files: Files, path: Path, top: Inode) -> dict[Path, Inode]:
    """``top`` and all below it by their paths from there, each folder before its contents."""
    found: list[tuple[Path, Inode]] = [((), top)]
    async for below, inode in paced(found):  # the list grows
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
            async for below, inode in paced(
                entries.items()
            ):  # last, because new names change the time of their folder
                await _copy_attributes(source, inode, target, made[below])
            await target.store(made[()])
    except BaseException:
        if made:
            await _discard(target, folder, name)
        raise
    return made[()]


async def _discard(target: Files, folder: Inode, name: bytes) -> None:
    with trio.move_on_after(CLEAN_UP_S, shield=True), suppress(CloudVergeError):
        await target.remove(folder, name, trashed=True)  # others may have put files there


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
    """The mode, the time, and the attributes of users. Owners and access control lists belong to their space."""
    if inode.is_dir or inode.is_file:
        for key in await source.fs.listxattr(inode.ino):
            if key.startswith(b"user."):
                await target.fs.setxattr(made.ino, key, await source.fs.getxattr(inode.ino, key), 0)
        wanted = SetattrRequest(mode=inode.mode & 0o777, mtime_ns=inode.mtime_ns)
        await target.fs.setattr(made.ino, wanted, caller_in(made))
