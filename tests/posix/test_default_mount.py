"""What outside programs need of a mount without any options."""

import subprocess

import pytest


@pytest.fixture(scope="module")
def default_mount(lasting_cluster):
    mount = lasting_cluster.lasting_mount()
    yield mount
    mount.end()


@pytest.fixture
def folder(default_mount, tmp_path):
    (default_mount / tmp_path.name).mkdir()
    return default_mount / tmp_path.name


def shell(script, cwd, *arguments):
    done = subprocess.run(["sh", "-ec", script, "sh", *arguments], cwd=cwd, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "copy", ['rsync -aHAX ./ "$1"', 'cp -a . "$1"', 'tar --acls -c . | tar --acls -xpC "$1"']
)
def test_copies_keep_access_control_lists_without_a_mount_option(copy, folder, tmp_path):
    shell(
        "mkdir d; echo x > f; echo y > d/plain; chmod 751 d/plain; setfacl -m u:1:rw f; setfacl -dm g:2:rx d",
        tmp_path,
    )
    shell(copy, tmp_path, folder)
    lists = "getfacl -n f d d/plain"
    assert shell(lists, folder) == shell(lists, tmp_path)
    assert "user:1:rw-" in shell(lists, folder)


def test_modes_follow_lists_and_umasks_as_on_a_local_disk(folder, tmp_path):
    script = """
        umask 027; touch f; mkdir d; mkfifo p; stat -c %a f d p
        setfacl -m u:1:rwx f; stat -c %a f  # asks only for the mode, which the kernel has cached
        chmod 600 f; setfacl -dm u:1:rwx,o::r d; touch d/f; mkdir d/d; getfacl -n f d/f d/d
        setfacl -b f; setfacl -k d; touch d/g; getfacl -n f d/g
    """
    assert shell(script, folder) == shell(script, tmp_path)
