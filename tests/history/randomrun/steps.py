"""The random steps. Each does something in the product, and tells the model.

The checks after a step record a state. So a sequence that can lose a save between two states is one step.
"""

from tests.history.randomrun.checks import (
    FOLDER,
    PATHS,
    save_in,
    saves_in,
    saves_of,
    wait_for_the_trash_folder,
)
from tests.history.randomrun.model import contents
from tests.history.randomrun.users import remove

STEPS = (
    *["save", "delete", "undelete", "restore_a_version", "save_and_delete"] * 3,
    *["rename", "link", "use_a_trashed_name_again", "erase"] * 2,
    "move_over", "pass_a_minute", "delete_the_folder", "save_and_delete_the_folder", "restore_and_rm", "purge",
    "purge_the_folder", "empty_the_trash",
)  # fmt: skip
SAVES = ("write", "save_by_rename", "save_after_deleting", "save_with_a_backup", "page", "app")
DELETIONS = ("remove", "move_to_the_trash", "page", "app")


class Steps:
    def __init__(self, world, model, checks, chance):
        self._world, self._model, self._checks, self._chance = world, model, checks, chance
        self._decks = {}

    def draw(self, choices):
        """Each of these choices comes once before any comes again, so that a short run meets all of them."""
        if not self._decks.get(choices):
            self._decks[choices] = self._chance.sample(choices, len(choices))
        return self._decks[choices].pop()

    def computer(self):
        return self._chance.choice(self._world.computers)

    def begin(self):
        """Some old files, with links."""
        for path in PATHS[1:4]:
            self.save(path)
            self.link(path)
        self.pass_a_minute()

    # --- saving and moving ---

    def save(self, path=None):
        path, save, way = path or self._chance.choice(PATHS), self._model.new_save(), self.draw(SAVES)
        if path not in self._model.present and way in ("save_after_deleting", "save_with_a_backup"):
            way = "write"
        self._make_the_folder_of(path)
        self._do(way, "write", path, contents(save), saying=f"save {save}")
        if way == "save_with_a_backup":
            self._model.backed_up(path, f"{path}~")
            self._world.end_the_save()
        self._model.saved(path, save, keeps_the_old=way in ("page", "app"))

    def rename(self, path=None):
        path = path or self._a_file()
        free = [to for to in PATHS if to not in self._model.present]
        if free := [to for to in free if not self._model.takes_a_move_back(path, to)]:
            self._move(path, self._chance.choice(free), self.draw(("move", "page", "app")))
        else:
            self.move_over(path)

    def move_over(self, path=None):
        path = path or self._a_file()
        others = [to for to in PATHS if to != path and not self._model.takes_a_move_back(path, to)]
        if others:
            self._move(path, self._a_file(others), "move")

    def link(self, path=None):
        print(f"  the page: link {(path := path or self._a_file())}")
        self._model.linked(path, self._world.page.link(path))

    def pass_a_minute(self):
        print("  a minute passes")
        self._world.pass_a_minute()

    # --- deleting ---

    def delete(self, path=None, way=None):
        path, way = path or self._a_file(), way or self.draw(DELETIONS)
        self._do(way, "remove", path)
        self._model.deleted(path, by_rm=way == "remove")
        self._world.end_the_save()

    def delete_the_folder(self, way=None):
        self._a_file(PATHS[-2:])
        self._do(way := way or self.draw(DELETIONS), "remove", FOLDER)
        self._model.deleted_folder(FOLDER, by_rm=way == "remove")
        self._world.end_the_save()

    def save_and_delete(self):
        self.save(path := self._an_old_file())
        self._world.end_the_save()
        self.delete(path, self.draw(("remove", "remove", "remove", None)))

    def save_and_delete_the_folder(self):
        self.save(self._an_old_file(PATHS[-2:]))
        self._world.end_the_save()
        self.delete_the_folder("remove")

    def restore_and_rm(self):
        self.restore_a_version(path := self._an_old_file())
        self.delete(path, "remove")

    def use_a_trashed_name_again(self):
        self.delete(path := self._a_file(), self.draw(DELETIONS[1:]))
        self.save(path)
        self._checks.history(self.computer(), path)  # now a state has the new file
        getattr(self, self.draw(("rename", "move_over")))(path)

    # --- restoring ---

    def undelete(self):
        computer, path, row = self._an_entry_of_the_trash()
        way = self.draw(("cv", "cv --at", "page", "app", "move"))
        way = "cv" if way == "move" and path not in computer.listed_trash() else way
        print(f"  {way} ({computer.name}): undelete {path}")
        if way.startswith("cv"):
            computer.cv("restore", computer / path, *(("--at", row["version"]) if "--at" in way else ()))
        elif way == "move":
            self._in_the_trash_folder(computer, path).rename(computer / path)
        else:
            getattr(self._world, way).undelete(path)
        self._world.sync()
        if row["kind"] == "file":
            self._model.undeleted(path, row["size"])
            return
        other = next(each for each in self._world.computers if each is not computer)
        self._model.check_deleted_folder(path, found := saves_in(other / path, path))
        self._model.folders.add(path)
        for each, save in found.items():
            self._model.undeleted(each, save)

    def restore_a_version(self, path=None):
        way, computer = self.draw(("cv", "cv --at", "page", "app")), self.computer()
        path = path or (self._chance.choice(PATHS) if way == "cv --at" else self._a_file())
        while not (rows := self._earlier_versions(computer, path)) or (
            way == "cv" and all(row["is_other_file"] for row in rows)
        ):
            self.save(path)
        row, file = self._chance.choice(rows), self._model.present.get(path)
        save = row["size"]
        print(f"  {way} ({computer.name}): restore {path}", "" if way == "cv" else f"to save {save}")
        if way == "cv":
            listed = [each["size"] for each in computer.history(path)]
            computer.cv("restore", computer / path)
            save = save_in((computer / path).read_bytes())
            assert file.previous in (None, save), f"the previous version is {file.previous}, not {save}"
            assert save in listed, f"the history has {listed}, but not {save}"
        elif way == "cv --at":
            time = computer.printed_times(path)[computer.history(path).index(row)]
            computer.quickly("restore", computer / path, "--at", time)  # in the time zone of that list
        else:
            user = getattr(self._world, way)
            user.restore(path, next(key for key, data in user.versions(path).items() if len(data) == save))
        self._model.restored(path, save)
        self._world.sync()

    # --- purging ---

    def purge(self):
        computer, path = self.computer(), self._chance.choice(PATHS)
        if rows := self._checks.history(computer, path):
            print(f"  {computer.name}: cv purge {path}")
            computer.cv("purge", "--yes", computer / path)
            self._model.purged(path, [row["size"] for row in rows])

    def purge_the_folder(self):
        computer, _ = self.computer(), self._a_file(PATHS[-2:])
        listed = {path: self._checks.history(computer, path) for path in PATHS[-2:]}
        print(f"  {computer.name}: cv purge {FOLDER}")
        computer.cv("purge", "--yes", computer / FOLDER)
        self._model.purged_folder(FOLDER)
        for path, rows in listed.items():
            self._model.purged(path, [row["size"] for row in rows if not row["earlier_path"]])

    def erase(self):
        computer, path, row = self._an_entry_of_the_trash()
        print(f"  {(way := self.draw(('rm', 'page', 'app')))} ({computer.name}): delete {path} for good")
        if way != "rm":
            getattr(self._world, way).erase(path)
        elif not self._erase_in_the_trash_folder(computer, path, row):
            return
        self._model.erased(path, row["size"]) if row["kind"] == "file" else self._model.purged_folder(path)

    def empty_the_trash(self):
        computer, *_ = self._an_entry_of_the_trash()
        print(f"  {(way := self.draw(('page', 'app', 'cv')))} ({computer.name}): empty the trash")
        if way == "cv":
            computer.cv("trash", "--empty", "--yes", computer.mountpoint)
        else:
            getattr(self._world, way).empty()
        assert not (left := saves_of(computer.trash())), f"the emptied trash has {left}"
        self._model.emptied()

    # --- helpers ---

    def _do(self, way, on_the_web, path, *arguments, saying=""):
        """``way`` is page, app, or a method of a computer. ``on_the_web`` is the method of the first two."""
        is_web = way in ("page", "app")
        user = getattr(self._world, way) if is_web else self.computer()
        print(f"  {way if is_web else user.name}: {on_the_web if is_web else way} {path} {saying}")
        getattr(user, on_the_web if is_web else way)(path, *arguments)
        self._world.sync()

    def _move(self, path, to, way):
        self._make_the_folder_of(to)
        self._do(way, "move", path, to, saying=f"to {to}")
        self._model.moved(path, to)
        self._world.end_the_save()

    def _make_the_folder_of(self, path):
        if path.startswith(f"{FOLDER}/") and FOLDER not in self._model.folders:
            print(f"  {(computer := self.computer()).name}: mkdir {FOLDER}")
            (computer / FOLDER).mkdir()
            self._model.folders.add(FOLDER)

    def _a_file(self, among=PATHS):
        if not any(path in self._model.present for path in among):
            self.save(self._chance.choice(among))
        return self._chance.choice([path for path in among if path in self._model.present])

    def _an_old_file(self, among=PATHS):
        if not self._model.is_old(path := self._a_file(among)):
            self.pass_a_minute()
        self._checks.history(self.computer(), path)  # no automatic state is due for the next minute
        return path

    def _earlier_versions(self, computer, path):
        rows, file = self._checks.history(computer, path), self._model.present.get(path)
        return [row for row in rows if row["size"] not in (0, file and file.save)]

    def _an_entry_of_the_trash(self):
        computer = self.computer()
        while not (paths := sorted(self._checks.trash(computer).keys() - self._model.present.keys())):
            self.delete()
        path = self._chance.choice(paths)
        return computer, path, computer.trash()[path]

    def _in_the_trash_folder(self, computer, path):
        wait_for_the_trash_folder(computer)
        return computer.trash_folder()[path]

    def _erase_in_the_trash_folder(self, computer, path, row):
        """Returns whether the entry was erased. Otherwise this computer no longer lists it."""
        if path not in computer.listed_trash():
            return False
        remove(self._in_the_trash_folder(computer, path))
        if computer.trash().get(path, {}).get("item") == row["item"]:
            assert row["kind"] == "folder" or row["device"] != computer.name, f"its own {path} has stayed"
            computer.unlisted.add((path, row["item"]))
            return False
        assert row["device"] == computer.name, f"{computer.name} has erased what {row['device']} deleted"
        return True
