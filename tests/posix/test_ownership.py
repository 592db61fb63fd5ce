"""Owners of files: the user of the mount, or with preserve_owner the owner that ``chown`` has set."""

import os
import stat
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.posix

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root may give files away")
SOMEBODY, GROUP = 1234, 2345


def as_somebody(code, *arguments):
    """Run Python code as an ordinary user. Returns whether it succeeded."""
    script = f"import os, sys; os.setgroups([]); os.setgid({GROUP}); os.setuid({SOMEBODY}); {code}"
    return (
        subprocess.run(
            ["python3", "-c", script, *map(str, arguments)], capture_output=True, check=False
        ).returncode
        == 0
    )


@needs_root
def test_without_preserve_owner_chown_succeeds_without_effect(shared):
    path = shared / "file"
    path.touch()
    os.chown(path, SOMEBODY, GROUP)
    assert (path.stat().st_uid, path.stat().st_gid) == (os.getuid(), os.getgid())


@needs_root
def test_with_preserve_owner_owners_are_kept_and_shown(owned):
    path = owned / "file"
    path.touch()
    os.chown(path, SOMEBODY, GROUP)
    assert (path.stat().st_uid, path.stat().st_gid) == (SOMEBODY, GROUP)
    os.chown(path, -1, 7)
    assert (path.stat().st_uid, path.stat().st_gid) == (SOMEBODY, 7)
    os.symlink("x", owned / "link")
    os.lchown(owned / "link", SOMEBODY, GROUP)
    assert (owned / "link").lstat().st_uid == SOMEBODY


@needs_root
def test_a_new_file_belongs_to_its_creator_and_the_group_of_a_setgid_folder(owned):
    assert as_somebody("open(sys.argv[1], 'w').write('x')", owned / "file")
    assert (owned / "file").stat().st_uid == SOMEBODY
    folder = owned / "group folder"
    folder.mkdir()
    os.chown(folder, 0, 77)
    folder.chmod(0o2777)
    assert as_somebody("open(sys.argv[1] + '/f', 'w'); os.mkdir(sys.argv[1] + '/d')", folder)
    assert (folder / "f").stat().st_gid == 77
    assert (folder / "d").stat().st_gid == 77
    assert (folder / "d").stat().st_mode & stat.S_ISGID


@needs_root
def test_permissions_and_the_sticky_bit_are_enforced(owned):
    secret = owned / "secret"
    secret.write_text("x")
    secret.chmod(0o600)
    assert not as_somebody("open(sys.argv[1])", secret)
    owned.chmod(0o1777)
    assert not as_somebody("os.unlink(sys.argv[1])", secret)
    owned.chmod(0o777)
    assert as_somebody("os.unlink(sys.argv[1])", secret)


CALLERS = {  # user, group, other groups; the file belongs to SOMEBODY and GROUP
    "root": (0, 0, []),
    "the owner": (SOMEBODY, GROUP, []),
    "the owner, outside the group": (SOMEBODY, 9, []),
    "a member": (8, GROUP, []),
    "a member by another group": (8, 9, [7, GROUP]),
    "a stranger": (8, 9, []),
}
ROOT = Path(__file__).parents[2]
CHANGES = {
    "write": "os.write(os.open(name, os.O_WRONLY), b'x')",
    "truncate": "os.truncate(name, 3)",
    "O_TRUNC": "os.open(name, os.O_WRONLY | os.O_TRUNC)",
    "fallocate": "os.posix_fallocate(os.open(name, os.O_RDWR), 0, 100)",
    "copy": "libc.copy_file_range(os.open('source', os.O_RDONLY), os.open(name, os.O_WRONLY), 100)",
    "chown": "os.chown(name, -1, os.getgid())",
}
SETID_MODES = (0o2766, 0o2776, 0o4766, 0o6766, 0o6777)


def modes_after_changes(folder, caller):
    """The modes of files after this caller has changed each file in one way."""
    uid, gid, groups = CALLERS[caller]
    (folder / "source").write_bytes(b"other content")
    lines = [f"import contextlib, os, sys; sys.path.append({str(ROOT)!r})", "from tests.fixtures import libc"]
    lines += [f"os.setgroups({groups}); os.setgid({gid}); os.setuid({uid})"]
    for change, code in CHANGES.items():
        for mode in SETID_MODES:
            path = folder / f"{change} {mode:o}"
            path.write_bytes(b"content")
            os.chown(path, SOMEBODY, GROUP)
            path.chmod(mode)
            lines += [f"name = {path.name!r}", f"with contextlib.suppress(PermissionError): {code}"]
    subprocess.run(["python3", "-c", "\n".join(lines)], cwd=folder, check=True)
    return {path.name: oct(path.stat().st_mode) for path in folder.iterdir()}


@needs_root
@pytest.mark.parametrize("caller", CALLERS)
def test_changes_clear_setuid_and_setgid_as_on_a_local_file_system(owned, tmp_path, caller):
    tmp_path.chmod(0o777)
    assert modes_after_changes(owned, caller) == modes_after_changes(tmp_path, caller)


@needs_root
def test_a_mount_of_root_gives_root_full_access_and_admits_no_other_user(new_mount, monkeypatch):
    mount = new_mount("preserve_owner")
    file = mount.path / "file"
    file.write_text("#!/bin/sh\n")
    file.chmod(0)
    assert file.read_text() == "#!/bin/sh\n"
    assert os.access(file, os.R_OK | os.W_OK)
    assert not os.access(file, os.X_OK)
    with pytest.raises(PermissionError):
        subprocess.run([file], check=False)
    file.chmod(0o001)
    assert os.access(file, os.X_OK)
    subprocess.run([file], check=True)
    (mount.path / "folder").mkdir(mode=0)
    (mount.path / "folder/in it").write_text("x")
    assert os.listdir(mount.path / "folder") == ["in it"]
    mount.path.chmod(0o777)
    file.chmod(0o666)
    monkeypatch.chdir(mount.path.parent)  # only root may enter the folders above it
    mount.path.parent.chmod(0o755)
    assert as_somebody("os.listdir('.')")
    assert not as_somebody(f"open('{mount.path.name}/file').read()")
