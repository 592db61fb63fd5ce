"""Each commit builds a package with a higher version. The real build runs on a small repository without tags."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

ROOT = Path(__file__).parents[2]
NOON = 1_798_200_000


def git(tree, *words, at=NOON):
    env = os.environ | {"GIT_COMMITTER_DATE": f"{at} +0000", "GIT_CONFIG_GLOBAL": os.devnull}
    subprocess.run(
        ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words], cwd=tree, env=env, check=True
    )


def commit(tree, at):
    git(tree, "commit", "-q", "--allow-empty", "-m", "Change", at=at)


def build(tree, kind):
    command = [sys.executable, "-m", "hatchling", "build", "-t", kind]
    return (
        tree
        / subprocess.check_output(command, cwd=tree, stderr=subprocess.STDOUT, text=True).splitlines()[-1]
    )


def built_version(tree):
    return Version(build(tree, "wheel").name.split("-")[1])


def unpacked(archive, folder):
    folder.mkdir()
    subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", folder], check=True)
    return folder


@pytest.fixture
def tree(tmp_path):
    tree = tmp_path / "tree"
    tree.mkdir()
    for name in ("pyproject.toml", "buildversion.py", ".gitattributes", "README.md", "LICENSE.txt"):
        shutil.copy(ROOT / name, tree)
    git(tree, "init", "-q")
    git(tree, "add", ".")
    commit(tree, NOON)
    return tree


def test_each_commit_builds_a_higher_version_whatever_its_clock_said(tree):
    versions = [Version("0.1.0"), built_version(tree)]
    for at in (NOON, NOON - 3600, NOON + 1):
        commit(tree, at)
        versions.append(built_version(tree))
    assert versions == sorted(set(versions))


def test_a_wheel_from_the_sdist_has_the_version_of_the_commit(tree, tmp_path):
    assert built_version(unpacked(build(tree, "sdist"), tmp_path / "sdist")) == built_version(tree)


def test_shallow_clones_and_archives_are_higher_than_earlier_commits(tree, tmp_path):
    commit(tree, NOON)
    earlier = built_version(tree)
    commit(tree, NOON + 1)
    git(tmp_path, "clone", "-q", "--depth=1", tree.as_uri(), "shallow")
    git(tree, "archive", "--prefix=top/", "-o", tmp_path / "archive.tar", "HEAD")
    assert built_version(tmp_path / "shallow") > earlier
    assert built_version(unpacked(tmp_path / "archive.tar", tmp_path / "archive")) > earlier


def test_a_tree_without_git_builds_and_ignores_a_repository_above_it(tree, tmp_path):
    of_commit = built_version(tree)
    (tree / ".git").rename(tmp_path / ".git")
    assert Version("0.1.0") < built_version(tree) < of_commit


def test_even_a_tree_without_git_is_above_each_version_of_the_series_before(tree):
    shutil.rmtree(tree / ".git")
    version, earlier = built_version(tree), "0.3.99991231235959.99999"
    assert version > Version(earlier)
    assert (
        subprocess.run(["dpkg", "--compare-versions", str(version), "gt", earlier], check=False).returncode
        == 0
    )
