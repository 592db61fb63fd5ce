"""The programs that own a folder accept the conflict names in it."""

import os
import shutil
import subprocess

from cloudverge_client.journal.merging.programfiles import copy_name


def test_git_has_no_complaint_about_a_conflict_copy_of_each_of_its_files(tmp_path) -> None:
    def git(*arguments):
        who = "-c", "user.name=a", "-c", "user.email=a@example.org"
        done = subprocess.run(["git", *who, *arguments], cwd=tmp_path, capture_output=True, check=False)
        assert (done.returncode, done.stderr) == (0, b""), arguments

    (tmp_path / ".git/modules").mkdir(parents=True)
    git("init", "-q", "-b", "main")
    git("init", "-q", "-b", "main", "--separate-git-dir", ".git/modules/sub", "sub")
    for folder in (".", "sub"):
        git("-C", folder, "commit", "-q", "--allow-empty", "-m", "first")
    git("worktree", "add", "-q", "other")
    for path in [path for path in (tmp_path / ".git").rglob("*") if path.is_file()]:
        *folders, name = map(os.fsencode, path.relative_to(tmp_path).parts)
        shutil.copy(path, path.with_name(os.fsdecode(copy_name(folders, name, b"Ann's desk, 2026-12-01", 1))))
    for folder in (".", "sub", "other"):
        git("-C", folder, "fsck")
        git("-C", folder, "log", "--all")
        git("-C", folder, "gc", "-q")
