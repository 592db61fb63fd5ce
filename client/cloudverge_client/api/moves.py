"""Moves many files and folders, each to its own target, within a space or to another one. For fsspec's ``mv``.

Within a space, a file is renamed. Between spaces, all files are copied first. Then each source is removed, but only if
it has not changed since its copy began. A folder is removed only when it is empty (I26).

Example: Ann's script moves docs/ to another space, while Bob adds docs/new.odt. His file was not copied, so it stays
with its folder, and the move ends with an error that says so.
"""

import errno
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from cloudverge_client.api.asyncspace import MISSING, Stat
from cloudverge_client.api.blocking import BlockingSpace

Identity = tuple[int, int, int]


class Location(NamedTuple):
    """A source or target. ``path`` begins with the name of the space, and ``inside`` is the rest of that path."""

    space: BlockingSpace
    inside: str
    path: str

    def stat(self, *, follows: bool = False) -> Stat | None:
        """The attributes of what is at this path, or None if nothing is there."""
        try:
            return self.space.stat(self.inside, follow_symlinks=follows)
        except OSError as error:
            if error.errno not in MISSING:
                raise
        return None


class Move(NamedTuple):
    """The move of one file or folder. ``found`` has the attributes that the source had when the move was planned."""

    source: Location
    target: Location
    found: Stat

    @property
    def is_copied(self) -> bool:
        """Whether the contents go to another space."""
        return not self.found.is_dir and self.source.space is not self.target.space


def move_all(moves: Sequence[Move], copy: Callable[[str, str], None], *, is_partial: bool) -> None:
    """Carry out the moves. Raises OSError.

    With ``is_partial``, the folders may have contents that are not meant to move, so a folder that stays is no error.
    """
    _check(moves)
    copied: list[Move] = []
    arrived: set[Identity] = set()
    # Copies come first. Copying a symlink reads the file to which it leads, and a rename could take that file away.
    for move in sorted(moves, key=lambda each: not each.is_copied):
        source, target, found = move
        if found.is_dir:
            target.space.mkdir(target.inside, parents=True, exist_ok=True)
            continue
        # Do not overwrite a file that this call has just moved. Two different target paths can lead to the same file,
        # through a symlink, or if one space is addressed by two names.
        if arrived & _replaced_by(move):
            raise _same_target(move)
        if move.is_copied:
            copied.append(move._replace(found=source.space.stat(source.inside, follow_symlinks=False)))
            copy(source.path, target.path)
        else:
            _rename(source, target)
        arrived |= _replaced_by(move)
    _remove_files(copied)
    _remove_folders([each.source for each in moves if each.found.is_dir], is_partial=is_partial)


def _check(moves: Sequence[Move]) -> None:
    """Refuse a move that would lose a file, before it changes anything."""
    sources = {_identity(each.found) for each in moves if not each.found.is_dir}
    folders = {each.source.path for each in moves if each.found.is_dir}
    is_folder: dict[str, bool] = {}
    for move in moves:
        source, target, found = move
        if target.path in is_folder and not (found.is_dir and is_folder[target.path]):
            raise _same_target(move)
        is_folder[target.path] = found.is_dir
        if found.is_dir:
            if f"{target.path}/".startswith(f"{source.path}/") or target.path in folders:
                raise OSError(errno.EINVAL, "a folder cannot go into itself or one that moves", source.path)
        elif sources & _replaced_by(move):
            why = "a file cannot be moved onto itself, or onto another file that moves"
            raise OSError(errno.EINVAL, why, source.path, None, target.path)
        elif move.is_copied and not ((followed := source.stat(follows=True)) and followed.is_file):
            why = "only files and folders can go to another space: move this with a mount"
            raise OSError(errno.EOPNOTSUPP, why, source.path)


def _identity(found: Stat) -> Identity:
    """A key that is equal for all hard links of a file. The inode number alone could recur in another space."""
    return found.ino, found.size, found.mtime_ns


def _replaced_by(move: Move) -> set[Identity]:
    """The identity of the file that this move would replace, if any. A copy follows a symlink there; a rename
    does not.
    """
    there = move.target.stat(follows=move.is_copied)
    return set() if there is None or there.is_dir else {_identity(there)}


def _same_target(move: Move) -> OSError:
    why = "another file of this move has the same target: give each one its own"
    return OSError(errno.EEXIST, why, move.source.path, None, move.target.path)


def _rename(source: Location, target: Location) -> None:
    try:
        source.space.rename(source.inside, target.inside)
    except FileNotFoundError:
        target.space.mkdir(target.inside.rpartition("/")[0], parents=True, exist_ok=True)
        source.space.rename(source.inside, target.inside)


def _remove_files(copied: Sequence[Move]) -> None:
    removed: set[Identity] = set()
    for source, _, found in copied:
        now = source.stat()
        if now is not None:
            is_link = _identity(now) == _identity(found) and _identity(found) in removed
            # Removing one hard link changes the ctime of the others. That must not count as a change of the file.
            source.space.remove(source.inside, if_unchanged=now if is_link else found)
            removed.add(_identity(found))


def _remove_folders(folders: Sequence[Location], *, is_partial: bool) -> None:
    for folder in sorted(folders, key=lambda each: each.path, reverse=True):
        try:
            with suppress(FileNotFoundError):
                if folder.inside:  # the top folder of a space stays
                    folder.space.rmdir(folder.inside)
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
            if not is_partial:
                why = "this folder stays, because it has files that were not moved: move them, too"
                raise OSError(errno.ENOTEMPTY, why, folder.path) from None
