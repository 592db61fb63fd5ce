"""Compares all that the product lists with the model, and restores each listed entry to a place of its own."""

import contextlib
import itertools

from tests.fixtures.cluster import wait_until
from tests.history.randomrun.model import contents

FOLDER = "/work"
PATHS = ("/scan.pdf", "/notes.txt", "/invoice.pdf", f"{FOLDER}/scan.pdf", f"{FOLDER}/plan.txt")
COPIES = "/copies"


def save_in(data):
    """The save with these contents."""
    assert data == contents(len(data)), f"nobody has saved {data}"
    return len(data)


def saves_in(place, folder):
    """The save of each file in a folder that stands for ``folder``."""
    return {f"{folder}/{each.name}": save_in(each.read_bytes()) for each in place.iterdir() if each.is_file()}


def saves_of(trash):
    """For each path that ``cv trash`` lists its save, or None for a folder."""
    return {path: row["size"] if row["kind"] == "file" else None for path, row in trash.items()}


def wait_for_the_trash_folder(computer):
    """A mount may show an older list in ``.Trash-UID`` for some seconds."""

    def listed():
        with contextlib.suppress(FileNotFoundError):
            return saves_of(computer.listed_trash())
        return "a list that is changing"

    def found():
        with contextlib.suppress(FileNotFoundError):
            return {
                path: None if place.is_dir() else save_in(place.read_bytes())
                for path, place in computer.trash_folder().items()
            }

    with contextlib.suppress(AssertionError):
        return wait_until(lambda: found() == listed(), 20, "the lists are equal")
    raise AssertionError(f"the trash folder of {computer.name} has {found()}, and cv trash {listed()}")


class Checks:
    def __init__(self, world, model):
        self._world, self._model, self._numbers = world, model, itertools.count()
        self.restored = 0
        (world.computers[0] / COPIES).mkdir()

    def everything(self, computer):
        """The trash comes first, because ``cv history`` and ``cv restore`` record a state that could hide a loss."""
        self._world.sync()
        trash = self.trash(computer)
        self._present()
        self._other_lists_of_the_trash(computer, saves_of(trash))
        for row in computer.whole_trash():
            self._restore_from_the_trash(computer, row["path"], row, is_newest=row == trash[row["path"]])
        for path in PATHS:
            self._restore_the_versions(computer, path)
        for link in self._model.links:
            self._model.check_link(link, self._world.behind(link.url))
        assert computer.trash().keys() == trash.keys(), "restores with --to have changed the trash"

    def trash(self, computer):
        trash = computer.trash()
        self._model.check_trash(saves_of(trash))
        return trash

    def history(self, computer, path):
        rows = computer.history(path)
        self._model.check_history(path, [row["size"] for row in rows])
        return rows

    def _present(self):
        wanted = {path: file.save for path, file in self._model.present.items()}
        for computer in self._world.computers:
            found = saves_in(computer.mountpoint, "")
            assert (computer / FOLDER).exists() == (FOLDER in self._model.folders)
            found |= saves_in(computer / FOLDER, FOLDER) if FOLDER in self._model.folders else {}
            assert found == wanted, f"{computer.name} has {found}, not {wanted}"

    def _other_lists_of_the_trash(self, computer, listed):
        for user in (self._world.page, self._world.app):
            found = user.trash().keys()
            assert found == listed.keys(), (
                f"the {type(user).__name__} lists {[*found]}, and cv trash {listed}"
            )
        wait_for_the_trash_folder(computer)

    def _restore_from_the_trash(self, computer, path, row, *, is_newest):
        for options in [("--at", row["version"])] + [()] * (is_newest and path not in self._model.present):
            copy = self._copy(computer, path, *options)
            if row["kind"] == "folder":
                if is_newest:
                    self._model.check_deleted_folder(path, saves_in(copy, path))
            else:
                got, listed = save_in(copy.read_bytes()), row["size"]
                assert got == listed, f"cv trash lists {listed}, but cv restore {path} {options} gives {got}"

    def _restore_the_versions(self, computer, path):
        rows = self.history(computer, path)
        for row in rows:
            got = save_in(self._copy(computer, path, "--at", row["version"]).read_bytes())
            assert got == row["size"], f"cv restore {path} gives {got} for {row}"
        if path in self._model.present:
            listed = [row["size"] for row in rows if not row["is_current"]]
            for user in (self._world.page, self._world.app):
                found = [save_in(data) for data in user.versions(path).values()]
                assert found == listed, f"the {type(user).__name__} has {found} for {path}, and cv {listed}"

    def _copy(self, computer, path, *options):
        copy = computer / f"{COPIES}/{next(self._numbers)}"
        computer.quickly("restore", computer / path, "--to", copy, *options)
        self.restored += 1
        return copy
