"""Chunks as files, with different builds of Python."""

import os

from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.posixdisk import PosixDisk


def test_a_python_without_nonblocking_reads_leaves_reading_to_a_thread(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    disk = PosixDisk(tmp_path)
    disk.in_memory = False
    disk.write(1, Part.DATA, 0, b"contents")
    assert disk.read_at_once(1, Part.DATA, 0, 8) is None
    assert disk.read(1, Part.DATA, 0, 8) == b"contents"
    disk.close()
