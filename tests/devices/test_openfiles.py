"""Files that a program has open on one device while another device deletes or replaces them."""

import errno
import os
import shutil
import subprocess
import time

import pytest

from tests.fixtures.cluster import wait_until
from tests.fixtures.jobs import finish_job
from tests.history.conftest import space_of

SIZE = 300_000


def contents(letter: bytes) -> bytes:
    return letter * SIZE


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_file_that_another_device_deletes_stays_for_the_programs_that_have_it_open(
    cluster, pair, is_replaced
):
    (pair.ann / "report").write_bytes(contents(b"old "))
    with (pair.bob / "report").open("r+b", buffering=0) as opened:
        assert opened.read(4) == b"old "
        if is_replaced:
            (pair.ann / "new").write_bytes(contents(b"new "))
            (pair.ann / "new").rename(pair.ann / "report")
            assert (pair.bob / "report").read_bytes() == contents(b"new ")
        else:
            (pair.ann / "report").unlink()
            assert not (pair.bob / "report").exists()
        finish_job(cluster, "reap")
        assert opened.read() == contents(b"old ")[4:]
        assert os.fstat(opened.fileno()).st_nlink == 0
        opened.write(b"more")
        os.fsync(opened.fileno())
        opened.seek(4 * SIZE)
        assert opened.read() == b"more"
    assert sorted(os.listdir(pair.bob.path)) == (["report"] if is_replaced else [])


def test_a_file_that_another_device_keeps_replacing_is_never_missing(mixed_pair):
    pair = mixed_pair
    (pair.ann / "state").write_text("0")
    script = 'for n in $(seq 150); do echo -n $n > "$1.new" && mv "$1.new" "$1"; done'
    with subprocess.Popen(["sh", "-c", script, "sh", pair.ann / "state"]) as replacing:
        while replacing.poll() is None:
            try:
                assert (pair.bob / "state").read_text().isdigit()
            except OSError as error:  # Linux tries only twice
                if error.errno != errno.ESTALE:
                    raise
    assert (pair.bob / "state").read_text() == "150"


def test_a_path_in_a_folder_that_another_device_has_deleted_does_not_exist(mixed_pair):
    (mixed_pair.ann / "gone").mkdir()
    folder = os.open(mixed_pair.bob / "gone", os.O_PATH)
    (mixed_pair.ann / "gone").rmdir()
    assert os.listdir(mixed_pair.bob.path) == []
    for call in (lambda: os.open("x", os.O_RDONLY, dir_fd=folder), lambda: os.stat("x", dir_fd=folder)):
        with pytest.raises(FileNotFoundError):
            call()
    os.close(folder)


def test_a_program_runs_on_when_another_device_replaces_it(pair):
    source = shutil.which("bash")
    assert source is not None
    shutil.copy(source, pair.ann / "shell")
    with subprocess.Popen(
        [pair.bob / "shell", "-c", "read line; for i in 1 2 3; do printf '%s %(%Y)T\\n' $i; done; ulimit -a"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as running:
        shutil.copy("/bin/true", pair.ann / "other")
        (pair.ann / "other").rename(pair.ann / "shell")
        replaced = subprocess.run([pair.bob / "shell", "-c", "exit 3"], check=False)
        assert replaced.returncode == 0  # it is "true" now
        out, _ = running.communicate(b"go\n", timeout=30)
    assert running.returncode == 0
    assert out.startswith(b"1 ")


def test_a_file_that_was_closed_before_another_device_deletes_it_stops_counting_for_the_quota(cluster, pair):
    (pair.ann / "film").write_bytes(b"old" * 1000)
    with (pair.bob / "film").open("rb") as file:
        file.read(1)
        (pair.ann / "film").write_bytes(b"new" * 1000)
    for number in range(3):  # each is news for the other mount, which then asks for more
        with (pair.ann / "film").open("ab") as file:
            file.write(b"%d" % number)
        pair.ann.sync()
        time.sleep(0.5)
    (pair.ann / "film").unlink()
    pair.ann.sync()
    used = "select used_bytes from meta.spaces where space = $1"
    wait_until(lambda: cluster.sql(used, space_of(pair.ann))[0][0] == 0, 20, "its bytes are free")
