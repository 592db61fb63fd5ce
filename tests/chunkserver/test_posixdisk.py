"""Chunks as files, on different machines."""

import os

from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.posixdisk import PosixDisk
from cloudverge_host import mounts


def test_bytes_in_memory_need_no_thread_also_in_a_python_without_rwf_nowait(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    disk = PosixDisk(tmp_path)
    disk.write(1, Part.DATA, 0, b"contents")
    assert disk.read_at_once(1, Part.DATA, 0, 8) == b"contents"
    disk.close()


def test_mountpoints_with_any_bytes_do_not_keep_a_chunkserver_from_starting(tmp_path, monkeypatch):
    table, device = tmp_path / "mountinfo", tmp_path.stat().st_dev
    own = b"2 1 %d:%d / /data rw - tmpfs none rw\n" % (os.major(device), os.minor(device))
    table.write_bytes(b"1 1 999:9 / /caf\xe9\rx\ry rw - ext4 none rw\n" + own)
    monkeypatch.setattr(mounts, "MOUNTINFO", table)
    assert PosixDisk(tmp_path).in_memory
