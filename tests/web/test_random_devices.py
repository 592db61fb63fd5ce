"""Two folders of Nextcloud's client and a mount change the same space at random. Nothing that was written is lost.

Each change appends a unique line. In the end, each line must be in its file or in a conflict copy. Only files that were
made for it are deleted.
"""

import os
import random
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fixtures.cluster import wait_until
from tests.fixtures.needs import needs
from tests.web.browsing import contents, mount_of

EPOCH_S = 1_700_000_000


class Writer:
    """Changes one of the folders. ``lines``: all that must be there in the end."""

    def __init__(self, folder: Path, name: str, choose: random.Random, lines: set[str]) -> None:
        self._folder, self._name, self._choose, self._lines, self._count = folder, name, choose, lines, 0

    def change(self) -> None:
        """Make, change, rename or delete one file."""
        self._count += 1
        files = [path for path in self._folder.rglob("*") if path.is_file() and not path.name.startswith(".")]
        kept = [path for path in files if not path.name.startswith("temporary")]
        action = self._choose.choice(
            (self._make, self._make, self._append, self._append, self._rename, self._delete)
        )
        try:
            action(self._choose.choice(kept) if kept else self._folder / "first")
        except FileNotFoundError:  # another device has renamed it meanwhile
            pass

    def _line(self) -> str:
        return f"{self._name} {self._count}\n"

    def _make(self, _path: Path) -> None:
        folder = self._folder / self._choose.choice(("a", "b", "a/c"))
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{self._name}-{self._count}").write_text(self._line())
        (folder / f"temporary-{self._name}-{self._count}").write_text("x")
        self._lines.add(self._line())

    def _append(self, path: Path) -> None:
        if path.exists():
            with path.open("a") as file:
                file.write(self._line())
            # The client names a conflict copy after the second of the change, and cannot make two with one name.
            os.utime(path, (EPOCH_S + self._count,) * 2)
            self._lines.add(self._line())

    def _rename(self, path: Path) -> None:
        path.rename(path.with_name(f"renamed-{self._name}-{self._count}"))

    def _delete(self, _path: Path) -> None:
        for path in list(self._folder.rglob(f"temporary-{self._name}-*"))[:1]:
            path.unlink()


@needs("nextcloudcmd")
@pytest.mark.parametrize(
    ("for_s", "seed"), [(8, 1), pytest.param(600, 2, marks=[pytest.mark.soak, pytest.mark.timeout(1200)])]
)
def test_nothing_is_lost_between_apps_and_a_mount(ann, cluster, synchronize, tmp_path, for_s, seed):
    choose, lines = random.Random(seed), set[str]()
    mount = mount_of(cluster, ann.name)
    desktop, laptop, synchronize = two_devices(ann, synchronize, tmp_path)
    writers = [
        Writer(folder, name, choose, lines)
        for folder, name in ((mount.path, "mount"), (desktop, "desktop"), (laptop, "laptop"))
    ]
    end = time.monotonic() + for_s
    while time.monotonic() < end:
        for _ in range(choose.randrange(1, 6)):
            choose.choice(writers).change()
        attempt(synchronize, choose.choice((desktop, laptop)))
    mount.sync()

    def are_equal() -> bool:
        for folder in (desktop, laptop):
            attempt(synchronize, folder)
        found = [contents(folder) for folder in (desktop, laptop, mount.path)]
        for other in found[1:]:
            print("different:", sorted(dict(found[0].items() ^ other.items()))[:20])
        return found[0] == found[1] == found[2]

    wait_until(are_equal, 60, "all three are equal", every_s=1.0)
    found = {
        line for data in contents(mount.path).values() for line in data.decode().splitlines(keepends=True)
    }
    print(f"{len(lines)} lines in {len(contents(mount.path))} files")
    assert lines <= found


@needs("nextcloudcmd")
def test_conflict_copies_of_two_devices_have_different_names_also_in_the_same_second(
    ann, synchronize, tmp_path
):
    desktop, laptop, synchronize = two_devices(ann, synchronize, tmp_path)
    ann.upload("notes", b"first")
    for folder in (desktop, laptop):
        synchronize(folder)
        (folder / "notes").write_text(folder.name)
        os.utime(folder / "notes", (EPOCH_S, EPOCH_S))
    ann.upload("notes", b"browser")
    for folder in (desktop, laptop, desktop):
        synchronize(folder)
    found = {data: name for name, data in contents(desktop).items()}
    assert found[b"browser"] == "notes"
    for device in ("desktop", "laptop"):
        assert found[device.encode()].startswith(f"notes (conflicted copy {ann.name} on {device}")


def two_devices(ann, synchronize, tmp_path):
    """The folders of two apps, and a function that syncs one of them with its own sign-in."""
    passwords = {tmp_path / name: ann.new_password(name) for name in ("desktop", "laptop")}
    for folder in passwords:
        folder.mkdir()
    return *passwords, lambda folder: synchronize(folder, passwords[folder])


def attempt(synchronize: Callable[[Path], None], folder: Path) -> None:
    """The client reports a conflict or a file that changed meanwhile as an error, and goes on the next time."""
    try:
        synchronize(folder)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        print(str(error)[-300:])
