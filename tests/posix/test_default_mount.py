"""What outside programs need of a mount without any options."""

import os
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


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts overlayfs")
def test_overlayfs_keeps_its_upper_layer_on_a_mount(cluster, new_mount, tmp_path):
    def in_overlay(top, script):
        layers = 'lowerdir=lower,upperdir="$1/upper",workdir="$1/work"'
        start = f"""mkdir -p "$1/upper" "$1/work"; mount -t overlay overlay -o {layers} merged"""
        return shell(f"{start}; trap 'umount merged' EXIT; (cd merged; {script})", tmp_path, top)

    shell(
        "mkdir -p merged lower/d lower/e; cd lower; for f in a b c d/f e/f; do echo $f > $f; done", tmp_path
    )
    change = "mv a moved; mv b d/f; rm c; rm -r e; mkdir e; echo more >> moved; echo new > a"
    show, expected = "grep -r . | LC_ALL=C sort", "a:new\nd/f:b\nmoved:a\nmoved:more\n"
    mount = new_mount()
    assert in_overlay(mount.path, f"{change}; {show}") == expected
    assert in_overlay(cluster.remount_cold(mount).path, show) == expected
