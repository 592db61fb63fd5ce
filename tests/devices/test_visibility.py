"""What one device has done, the other one sees at once: names, contents and attributes."""

import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fixtures.waiting import wait_until

NAMES = [f"name{number}" for number in range(6)]
SIZES = (0, 3, 4095, 4097, 70_000)
Step = Callable[[Path, Path, str, random.Random], None]


def remove(path: Path) -> None:
    """Whatever it is."""
    if path.is_dir():
        path.rmdir()
    else:
        path.unlink(missing_ok=True)


def unlink(here: Path, there: Path, name: str, rng: random.Random) -> None:
    remove(here / name)
    assert not os.path.lexists(there / name)
    assert name not in os.listdir(there)


def write(here: Path, there: Path, name: str, rng: random.Random) -> None:
    remove(here / name)
    data = rng.randbytes(rng.choice(SIZES))
    (here / name).write_bytes(data)
    assert (there / name).read_bytes() == data
    assert (there / name).stat().st_size == len(data)


def overwrite(here: Path, there: Path, name: str, rng: random.Random) -> None:
    if not (here / name).is_file():
        return write(here, there, name, rng)
    before, data = (there / name).read_bytes(), rng.randbytes(rng.choice(SIZES))
    with (here / name).open("r+b") as file:
        file.write(data)
    assert (there / name).read_bytes() == data + before[len(data) :]


def save_like_an_editor(here: Path, there: Path, name: str, rng: random.Random) -> None:
    if (here / name).is_dir():
        (here / name).rmdir()
    data = rng.randbytes(500)
    (here / "draft").write_bytes(data)
    (here / "draft").replace(here / name)
    assert (there / name).read_bytes() == data
    assert not (there / "draft").exists()


def make_folder(here: Path, there: Path, name: str, rng: random.Random) -> None:
    remove(here / name)
    (here / name).mkdir()
    assert (there / name).is_dir()
    (there / name / "inside").touch()
    assert os.listdir(here / name) == ["inside"]
    (here / name / "inside").unlink()


def truncate(here: Path, there: Path, name: str, rng: random.Random) -> None:
    if (here / name).is_file():
        size = rng.choice(SIZES)
        os.truncate(here / name, size)
        assert (there / name).stat().st_size == size
        assert (there / name).read_bytes() == (here / name).read_bytes()


def change_mode(here: Path, there: Path, name: str, rng: random.Random) -> None:
    if (here / name).exists():
        mode = rng.choice((0o700, 0o711, 0o755))
        (here / name).chmod(mode)
        assert (there / name).stat().st_mode & 0o777 == mode


def look_before(here: Path, there: Path, name: str, rng: random.Random) -> None:
    """The kernel may remember that a name does not exist."""
    fresh = f"fresh{rng.randrange(10**9)}"
    assert not (there / fresh).exists()
    (here / fresh).touch()
    assert (there / fresh).exists()
    (here / fresh).unlink()
    assert not (there / fresh).exists()


def append(here: Path, there: Path, name: str, rng: random.Random) -> None:
    line = b"%d\n" % rng.randrange(10**9)
    with (here / "log").open("ab") as file:
        file.write(line)
    assert (there / "log").read_bytes().endswith(line)


def append_to_a_linked_file(here: Path, there: Path, name: str, rng: random.Random) -> None:
    """The other device looks at the link, which is in another folder."""
    file = here / "folder" / "file"
    if not file.exists():
        for folder in ("folder", "links"):
            (here / folder).mkdir()
        file.touch()
        (here / "links" / "link").hardlink_to(file)
    with file.open("ab") as opened:
        opened.write(b"more")
    assert [each.stat().st_size for each in os.scandir(there / "links")] == [file.stat().st_size]


STEPS: tuple[Step, ...] = (
    unlink, write, overwrite, save_like_an_editor, make_folder, truncate, change_mode, look_before, append,
    append_to_a_linked_file,
)  # fmt: skip


@pytest.mark.parametrize(
    "rounds", [120, pytest.param(10_000, marks=[pytest.mark.soak, pytest.mark.timeout(3600)])]
)
def test_each_device_sees_what_the_other_one_has_just_done(mixed_pair, rounds):
    rng = random.Random(5)
    for number in range(rounds):
        step, name = STEPS[number % len(STEPS)], rng.choice(NAMES)
        here, there = rng.sample([mount.path for mount in mixed_pair], 2)
        try:
            step(here, there, name, rng)
        except (AssertionError, OSError) as error:
            raise AssertionError(f"round {number}, {step.__name__} of {name}") from error
    assert sorted(os.listdir(mixed_pair.ann.path)) == sorted(os.listdir(mixed_pair.bob.path))


def test_the_status_names_the_other_device(pair):
    (pair.ann / "file").touch()
    assert (pair.bob / "file").exists()
    for mount in pair:
        wait_until(lambda of=mount: of.status()["shared_with"], 15, "the mount hears of the other one")
        status = mount.status()
        assert (status["lease"], len(status["shared_with"]), status["degraded"]) == ("SHARING", 1, [])
