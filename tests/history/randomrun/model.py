"""What the manual promises about versions, the trash and links. It imports nothing of the product.

The manual leaves some things open. For example, a file that ``rm`` deletes in its first minute may be in the trash or
not. So the model knows what a list must have, and what it may have. Once a list has shown an entry, that entry must
stay until a purge reaches it.

Each save has contents of a size of its own. So the size in a list tells which save the entry claims to be, and the
model calls a save by this size. The size 0 is a file that a program had emptied to save it in place.
"""

import itertools
from collections import defaultdict
from dataclasses import dataclass, field

OLD_S = 62  # a minute, and some tolerance


def contents(save):
    return (b"save %d\n" % save * save)[:save]


def is_below(path, folder):
    return path.startswith(f"{folder}/")


@dataclass(eq=False)
class File:
    """What a user calls "my file": it outlasts saves, renames and the trash."""

    born_s: float
    save: int | None = None
    is_recorded: bool = False  # the present contents are sure to stay as a version
    previous: int | None = None  # the contents before these, if they are sure to be a version
    saves: set = field(default_factory=set)
    paths: set = field(default_factory=set)
    kept: set = field(default_factory=set)  # pairs of a path and a save that its history must list
    kin: set = field(default_factory=set)  # files that have passed contents to each other by a move
    restored_at: set = field(default_factory=set)  # the paths at which it has come back


@dataclass(eq=False)
class Deleted:
    """``is_certain``: the trash must have it, with the contents ``save``."""

    path: str
    file: File
    save: int
    is_certain: bool
    is_with_folder: bool = False

    def fits(self, save):
        return save == self.save or (not self.is_certain and save in {0, *self.file.saves})


@dataclass
class Link:
    """``file`` is None once the link has ended. ``may_end``: the manual does not say whether it still works."""

    url: str
    file: File | None
    may_end: bool = False


class Model:
    def __init__(self, now):
        self._now, self._sizes = now, itertools.count(20)
        self.present, self.folders, self.links = {}, set(), []
        self._files, self._trash = [], []  # the newest last
        self._allowed = defaultdict(set)  # for each path, the saves that its history may list
        self._copied, self._purged = set(), set()
        self._moved_over = set()  # pairs of a file, and the path from which another one was moved over it

    def new_save(self):
        return next(self._sizes)

    def is_old(self, path):
        return self._now() - self.present[path].born_s > OLD_S

    def takes_a_move_back(self, path, to):
        """Such a rename has rules of its own, which the model lacks."""
        return any((file, to) in self._moved_over for file in self.present[path].kin)

    # --- what users do ---

    def saved(self, path, save, *, keeps_the_old=False):
        """``keeps_the_old``: the product itself has replaced the contents."""
        if keeps_the_old and path in self.present:
            self._record(path)
        self._put(path, self.present.get(path) or self._new_file(), save)

    def backed_up(self, path, backup):
        """An editor has renamed the old contents away during a save, and deletes them afterwards."""
        file = self._new_file(self.present[path])
        self._put(backup, file, self.present[path].save)
        self.deleted(backup, by_rm=True)

    def deleted(self, path, *, by_rm, with_folder=False):
        is_certain = not by_rm or self.is_old(path)
        if is_certain:
            self._record(path)
        file = self.present.pop(path)
        self._end_links(file)
        self._trash.append(Deleted(path, file, file.save, is_certain, with_folder))

    def deleted_folder(self, folder, *, by_rm):
        for entry in self._trash:
            entry.is_with_folder &= not is_below(entry.path, folder)
        for path in [path for path in self.present if is_below(path, folder)]:
            self.deleted(path, by_rm=by_rm, with_folder=True)
        self.folders.remove(folder)

    def moved(self, path, to):
        file = self.present.pop(path)
        if to in self.present:
            self._may_return_to_the_trash(file)
        if there := self.present.get(to):
            self._end_links(file)
            self._join(file, there)
            self._moved_over.add((there, path))
        self._put(to, there or file, file.save)

    def linked(self, path, url):
        self.links.append(Link(url, self.present[path]))

    def undeleted(self, path, save):
        """An entry of the trash has come back to its path."""
        entries = [entry for entry in self._candidates(path) if entry.fits(save)]
        self._copied.add(save)
        if len(entries) == 1:
            self._trash.remove(entries[0])
            self._put(path, entries[0].file, save)
        else:
            self._copy_of_unknown_file(path, save)
        self.present[path].restored_at.add(path)

    def restored(self, path, save):
        """A version that the history of this path lists has come back."""
        self._copied.add(save)
        holders = self._holders(save)
        own = [entry for entry in self._trash if entry.path == path and [entry.file] == holders]
        if (file := self.present.get(path)) and holders == [file]:
            self.saved(path, save, keeps_the_old=True)
        elif file:
            self._replaced_by_another_file(path, save, holders)
        elif own:
            self._trash.remove(own[0])
            self._put(path, own[0].file, save)
        else:
            self._copy_of_unknown_file(path, save)
        self.present[path].restored_at.add(path)

    def purged(self, path, listed):
        """``cv purge`` of a file, whose history had these saves."""
        self._lose_certainty(file for file in self._files if path in file.paths)
        self._trash = [entry for entry in self._trash if entry.path != path]
        self._allowed[path] = {self.present[path].save} if path in self.present else set()
        self._purged |= set(listed) - self._copied - {0, *(file.save for file in self.present.values())}

    def purged_folder(self, folder):
        """``cv purge`` of a folder, or the folder was deleted from the trash."""
        self._lose_certainty(f for f in self._files if any(is_below(path, folder) for path in f.paths))

    def erased(self, path, save):
        """A file was deleted from the trash, with its versions."""
        entries = [entry for entry in self._candidates(path) if entry.fits(save)]
        self._lose_certainty(entry.file for entry in entries)
        if len(entries) == 1:
            self._erase(entries[0])

    def emptied(self):
        erased = [entry for entry in self._trash if entry.is_certain]
        self._lose_certainty(entry.file for entry in self._trash)
        for folder in {entry.path.rpartition("/")[0] for entry in self._trash} - {"", *self.folders}:
            self.purged_folder(folder)
        for entry in erased:
            self._erase(entry)

    # --- what the product shows ---

    def check_history(self, path, listed):
        file, listed = self.present.get(path), set(listed) - {0}
        strange = listed - (self._allowed[path] - self._purged)
        assert not strange, f"the history of {path} has {strange}, which are purged, or of other files"
        needed = {save for each in self._files for at, save in each.kept if at == path or each is file}
        needed = (needed | {file.save} if file else needed) - {0}
        assert needed <= listed, f"the history of {path} lacks {needed - listed}"
        if file:
            self._record(path)

    def check_trash(self, listed):
        """``listed``: for each path its save, or None for a folder."""
        for path, save in listed.items():
            if save is None:
                assert path not in self.folders, f"the trash lists the present folder {path}"
                continue
            entries = [entry for entry in self._candidates(path) if entry.fits(save)]
            expected = [entry.save for entry in self._candidates(path)]
            assert entries, f"the trash has the save {save} for {path}, instead of one of {expected}"
            assert save not in self._purged, f"the trash has the purged save {save} for {path}"
            if len(entries) == 1:
                entries[0].save, entries[0].is_certain = save, True
        for entry in self._trash:
            folder = entry.path.rpartition("/")[0]
            shown = folder if folder and folder not in self.folders else entry.path
            if entry.is_certain:
                assert shown in listed, f"the trash lacks {entry.path} with the save {entry.save}"

    def check_deleted_folder(self, folder, found):
        """``found``: the saves that its restore has given. Files that were deleted earlier may be among them."""
        for path, save in found.items():
            entries = [entry for entry in self._trash if entry.path == path and entry.fits(save)]
            assert entries, f"{folder} came back with the save {save} for {path}, which nobody has deleted"
        for entry in self._trash:
            if entry.is_certain and entry.is_with_folder and is_below(entry.path, folder):
                got = found.get(entry.path)
                assert got == entry.save, f"{entry.path} came back with the save {got}, not {entry.save}"

    def check_link(self, link, data):
        """``data``: what it gives, or None."""
        wanted = link.file and contents(link.file.save)
        assert data == wanted or (link.may_end and data is None), f"{link.url} gives {data}, not {wanted}"

    # --- helpers ---

    def _new_file(self, *kin):
        self._files.append(file := File(self._now()))
        file.kin = {file}
        self._join(file, *kin)
        return file

    def _join(self, *files):
        kin = set().union(*(file.kin for file in files))
        for file in kin:
            file.kin = kin

    def _put(self, path, file, save):
        if save != file.save:
            file.previous = file.save if file.is_recorded else None
        file.save, file.is_recorded, self.present[path] = save, False, file
        file.saves.add(save)
        file.paths.add(path)
        self._allowed[path] |= file.saves
        self.folders |= {path.rpartition("/")[0]} - {""}

    def _record(self, path):
        file = self.present[path]
        file.kept.add((path, file.save))
        file.is_recorded = True

    def _end_links(self, file):
        for link in self.links:
            if link.file is file:
                link.file = None

    def _holders(self, save):
        return [file for file in self._files if save in file.saves]

    def _candidates(self, path):
        """The entries of which one is the newest that the trash lists for this path."""
        entries = [entry for entry in reversed(self._trash) if entry.path == path]
        certain = next((at for at, entry in enumerate(entries) if entry.is_certain), len(entries))
        return entries[: certain + 1]

    def _restored_from_another_file(self, file, holders):
        """The model does not know which of ``holders`` was the source. The links of ``file`` end unless it was."""
        if file not in holders:
            self._end_links(file)
        for link in self.links:
            link.may_end |= link.file is file
        for entry in self._trash:
            entry.is_certain &= entry.file not in holders

    def _replaced_by_another_file(self, path, save, holders):
        """The present file is deleted, unless it was the source. Its successor may be any of ``holders``, or new."""
        file = self.present[path]
        self._record(path)
        self._restored_from_another_file(file, holders)
        self._trash.append(Deleted(path, file, file.save, is_certain=False))
        self._copy_of_unknown_file(path, save)
        self._join(file, self.present[path])
        for link in self.links:
            if link.file is file:
                link.file = self.present[path]

    def _copy_of_unknown_file(self, path, save):
        """The result is a new file, or one of those that have had this save."""
        holders = self._holders(save)
        file = self._new_file(*holders)
        file.saves.update(*(each.saves for each in holders))
        file.paths.update(*(each.paths for each in holders))
        self._restored_from_another_file(file, holders)
        self._put(path, file, save)

    def _may_return_to_the_trash(self, file):
        """Once a restored file has ended, the trash may list its source again, with earlier contents of ``file``."""
        for path in file.restored_at:
            source = self._new_file(file)
            source.saves, source.paths = set(file.saves), set(file.paths)
            self._trash.append(Deleted(path, source, file.save, is_certain=False))

    def _lose_certainty(self, files):
        """A purge may take anything of these files and their kin. All other files must keep what they have."""
        reached = set().union(*(file.kin for file in files))
        for file in reached:
            file.kept, file.is_recorded, file.previous = set(), False, None
        for entry in self._trash:
            entry.is_certain &= entry.file not in reached

    def _erase(self, entry):
        self._trash.remove(entry)
        self._purged |= {save for save in entry.file.saves if self._holders(save) == [entry.file]} - {0}
