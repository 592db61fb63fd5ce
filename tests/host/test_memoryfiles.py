"""Files in memory, in a Python without ``os.memfd_create``."""

import os

import pytest

from cloudverge_host import memoryfiles


def test_a_sealed_file_keeps_its_contents_and_children_do_not_inherit_it(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(memoryfiles.create("test"), "r+b", buffering=0) as file:
        file.write(b"contents")
        memoryfiles.seal(fd := file.fileno())
        for change in (lambda: os.pwrite(fd, b"x", 0), lambda: file.truncate(1), lambda: file.truncate(99)):
            with pytest.raises(PermissionError):
                change()
        assert os.pread(fd, 99, 0) == b"contents"
        assert not os.get_inheritable(fd)
