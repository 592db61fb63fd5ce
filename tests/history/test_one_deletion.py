"""A restore takes back what one command has deleted, and names the rest."""

import json
import subprocess

import pytest

from tests.fixtures.cluster import program, try_program
from tests.history.conftest import ask

pytestmark = pytest.mark.slow


def fill(mount, *names):
    for name in names:
        (mount / name).parent.mkdir(parents=True, exist_ok=True)
        (mount / name).write_text(name)
    mount.sync()


def shell(mount, command):
    subprocess.run(["sh", "-c", command], cwd=mount.path, check=True, timeout=60)


def files_in(folder):
    return sorted(str(each.relative_to(folder)) for each in folder.rglob("*") if each.is_file())


def restore(*words):
    done = try_program("cv", "restore", *words)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.parametrize(
    "mistake",
    [
        "rm -r plans",
        "rm -r plans/*",
        "find plans -type f | xargs -n1 rm",
        "find plans -depth -exec rm -d {} ';'",
    ],
)
def test_a_restore_brings_back_one_command_and_names_the_rest(mount, mistake):
    fill(mount, "plans/salaries", "plans/a", "plans/b", "plans/sub/c")
    shell(mount, f"rm plans/salaries; {mistake}")
    assert "/plans/salaries was deleted separately" in restore(mount / "plans")
    assert files_in(mount / "plans") == ["a", "b", "sub/c"]
    assert [each["path"] for each in ask(mount, "trash")["deleted"]] == ["/plans/salaries"]


def test_the_last_deletion_counts_also_in_a_subfolder_but_not_that_of_a_swap_file(mount):
    fill(mount, "public/salaries", "public/plans/a", "public/.b.swp")
    shell(mount, "rm public/salaries; rm public/plans/a; rm public/.b.swp")
    assert "/public/salaries was deleted separately" in restore(mount / "public")
    assert files_in(mount / "public") == ["plans/a"]


@pytest.mark.parametrize("target", ["plans", "copy"])
def test_since_brings_back_what_a_loop_has_deleted(mount, target):
    fill(mount, "plans/salaries", "plans/a", "plans/sub/b", "plans/sub/deep/c")
    shell(mount, "rm plans/salaries")
    mount.sync()
    shell(mount, "for each in $(find plans -depth); do rm -d $each; done")
    since = min(
        each["deleted_at"]
        for each in ask(mount, "history", path="plans/salaries")["versions"]
        if each["deleted_at"]
    )
    if target == "plans":
        assert "--since" in restore(mount / "plans")
        assert files_in(mount / "plans") == []
    answer = ask(mount, "restore", path="plans", since=since + 1e-5, to=None if target == "plans" else target)
    assert files_in(mount / target) == ["a", "sub/b", "sub/deep/c"]
    assert [each["path"] for each in answer["spared"]] == [f"/{target}/salaries"]
    restore(mount / "plans", "--since", "1h")
    assert "salaries" in files_in(mount / "plans")


def test_each_deleted_file_of_a_name_restores_to_its_own_contents_and_leaves_with_the_trash(mount):
    for text in ("first", "second"):
        (mount / "report").write_text(text)
        shell(mount, f"mv report .Trash-$(id -u)/files/{text}")
        mount.sync()
    (mount / "report").write_text("present")
    listed = json.loads(program("cv", "trash", mount.path, "--json"))
    for row, text in zip(listed, ("second", "first"), strict=True):
        restore(mount / "report", "--at", row["version"], "--to", mount / text)
        assert (mount / text).read_text() == text
    program("cv", "trash", mount.path, "--empty", "--yes")
    assert [each["size"] for each in ask(mount, "history", path="report")["versions"]] == [len("present")]


def test_a_restore_leaves_a_hard_link_alone_that_was_renamed_since(mount):
    fill(mount, "a")
    (mount / "b").hardlink_to(mount / "a")
    program("cv", "snapshot", mount.path, "then")
    (mount / "b").rename(mount / "kept")
    (mount / "kept").write_text("newer")
    restore(mount / "a", "--at", "then")
    assert ((mount / "a").read_text(), (mount / "kept").read_text()) == ("a", "newer")


def test_a_renamed_file_returns_to_a_snapshot_by_its_present_path(mount):
    fill(mount, "draft")
    program("cv", "snapshot", mount.path, "then")
    (mount / "draft").rename(mount / "final")
    shell(mount, "echo newer > final.tmp; mv final.tmp final")
    restore(mount / "final", "--at", "then")
    assert files_in(mount.path) == ["final"]
    assert (mount / "final").read_text() == "draft"
    assert [
        each["deleted_at"] for each in ask(mount, "history", path="final")["versions"] if each["deleted_at"]
    ] == []
