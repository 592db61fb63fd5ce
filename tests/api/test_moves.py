"""A move removes only what it has copied: fsspec's ``mv``, and the move between spaces that the page uses."""

import errno
import os

import fsspec
import pytest

from cloudverge_client import open_space
from cloudverge_client.api import transfer as transfers
from cloudverge_client.api.transfer import Destination, move_between, transfer
from cloudverge_protocol.errors import Refused


@pytest.fixture
def fs(options):
    return fsspec.filesystem("cloudverge", **options)


@pytest.fixture(scope="module")
def team(ann):
    ann.ask("POST", "/v1/spaces", name="team")
    return "team"


@pytest.fixture
def old(space_name, folder):
    return f"{space_name}/{folder}/old"


@pytest.fixture(params=["within a space", "between spaces"])
def new(request, space_name, team, folder):
    return f"{space_name if request.param == 'within a space' else team}/{folder}/new"


def fill(fs, top, *names):
    """Each file contains its name."""
    for name in names:
        fs.pipe_file(f"{top}/{name}", name.encode())


def files(fs, top):
    return {path.removeprefix(f"{top}/"): fs.cat_file(path).decode() for path in fs.find(top)}


def test_a_name_that_exists_is_no_pattern(fs, old, new):
    fill(fs, old, "a[1]", "a1", "b*", "bb", "c?/d[1]", "cc/d1")
    fs.mv([f"{old}/a[1]"], f"{new}/")
    fs.mv(f"{old}/b*", f"{new}/b")
    fs.mv(f"{old}/c?/", f"{new}/c", recursive=True)
    assert files(fs, new) == {"a[1]": "a[1]", "b": "b*", "c/d[1]": "c?/d[1]"}
    assert fs.ls(old, detail=False) == [f"{old}/a1", f"{old}/bb", f"{old}/cc"]


def test_what_lies_below_the_depth_or_in_a_matched_folder_stays(fs, old, new):
    fill(fs, old, "a", "b", "sub/c", "sub/deep/d")
    fs.mv(old, new, recursive=True, maxdepth=1)
    fs.mv(f"{old}/sub/*", f"{new}/")
    assert (files(fs, new), list(files(fs, old))) == ({"a": "a", "b": "b", "c": "sub/c"}, ["sub/deep/d"])


def test_a_folder_in_a_list_of_pairs_moves_with_its_contents(fs, old, new):
    fill(fs, old, "a", "sub/deep/b")
    fs.mv([f"{old}/a", f"{old}/sub"], [f"{new}/x", f"{new}/y"], recursive=True)
    assert (files(fs, new), fs.ls(old)) == ({"x": "a", "y/deep/b": "sub/deep/b"}, [])


def test_a_move_that_would_lose_a_file_is_refused_before_it_begins(fs, old, new):
    fill(fs, old, "a/f", "b/f")
    one, other = f"{old}/a/f", f"{old}/b/f"
    for source, target, why in (
        ([one, other], f"{new}/", "same target"),
        ([one, other], [other, f"{new}/f"], "another file that moves"),
        (f"{old}/", f"{old}/a/below", "into itself"),
    ):
        with pytest.raises(OSError, match=why):
            fs.mv(source, target, recursive=True)
    with pytest.raises(ValueError, match="shorter"):
        fs.mv([one, other], [f"{new}/f"])
    assert (files(fs, old), fs.exists(new)) == ({"a/f": "a/f", "b/f": "b/f"}, False)


def test_two_paths_to_one_target_do_not_replace_each_other(fs, old, mount, folder):
    fill(fs, old, "a", "b", "real/keep")
    (mount / folder / "old/alias").symlink_to("real")
    with pytest.raises(FileExistsError):
        fs.mv([f"{old}/a", f"{old}/b"], [f"{old}/real/f", f"{old}/alias/f"])
    assert (fs.cat_file(f"{old}/real/f"), fs.cat_file(f"{old}/b")) == (b"a", b"b")


def test_links_are_moved_or_refused(fs, old, team, mount, folder):
    fill(fs, old, "a", "sub/b")
    here, new = mount / folder / "old", f"{team}/{folder}"
    os.link(here / "a", here / "hard")
    (here / "soft").symlink_to("a")
    (here / "to folder").symlink_to("sub")
    with pytest.raises(OSError, match="move this with a mount"):
        fs.mv(old, new, recursive=True)
    fs.mv([f"{old}/to folder"], f"{old}-links/")
    assert os.readlink(mount / folder / "old-links/to folder") == "sub"
    fs.mv(old, new, recursive=True)
    assert (files(fs, new), fs.exists(old)) == ({"a": "a", "hard": "a", "soft": "a", "sub/b": "sub/b"}, False)


@pytest.mark.parametrize(("name", "code"), [("a", errno.ESTALE), ("added", errno.ENOTEMPTY)])
def test_what_is_saved_after_the_copy_stays(fs, old, team, mount, folder, monkeypatch, name, code):
    def copy_and_save(source, target, **_):
        copy(source, target)
        if source.endswith("/a"):
            (mount / folder / "old" / name).write_text("b")

    fill(fs, old, "a")
    copy = fs.cp_file
    monkeypatch.setattr(fs, "cp_file", copy_and_save)
    with pytest.raises(OSError, match=r"changed meanwhile|not moved") as raised:
        fs.mv(old, f"{team}/{folder}", recursive=True)
    assert (raised.value.errno, files(fs, old)) == (code, {name: "b"})


@pytest.mark.trio
@pytest.mark.parametrize("name", ["a", "added", None])
@pytest.mark.parametrize("is_app", [False, True])
async def test_the_page_removes_nothing_that_is_saved_after_its_last_comparison(
    options, space_name, team, mount, folder, monkeypatch, name, is_app
):
    async def move():
        if is_app:
            await move_between(source._files, path, to, b"old", lambda: None)
        else:
            await transfer(source._files, path, to, is_move=True)

    def compare_and_save(entries):
        compared.append(entries)
        if name and len(compared) == 2:
            (here / name).write_text("b")
        return states(entries)

    here, states, compared = mount / folder / "old", transfers._states, []
    here.mkdir()
    (here / "a").write_text("a")
    (here / "b").write_text("linked")
    os.link(here / "b", here / "c")
    mount.sync()
    monkeypatch.setattr(transfers, "_states", compare_and_save)
    async with open_space(space_name, **options) as source, open_space(team, **options) as target:
        await target.mkdir(folder)
        path, to = (folder.encode(), b"old"), Destination(target._files, (folder.encode(),))
        if name:
            with pytest.raises(Refused, match="changed while it was copied"):
                await move()
            assert await source.read_bytes(f"{folder}/old/{name}") == b"b"
        else:
            await move()
            assert await source.listdir(folder) == []
        assert await target.listdir(f"{folder}/old") == ["a", "b", "c"]
