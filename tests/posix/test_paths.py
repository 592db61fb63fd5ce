"""What each way to make the kernel ask for a name again does to the paths that programs are using."""

import os
import subprocess
from pathlib import Path

import pytest
import trio

from cloudverge_mount.kernel.bindings import make_mount
from cloudverge_protocol.ids import ROOT_INODE
from tests.posix.memory.memoryfiles import MemoryFiles

pytestmark = [
    pytest.mark.trio,
    pytest.mark.posix,
    pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="no /dev/fuse"),
]

# It opens a file, waits for a line, uses the name again, and prints the path of the open file.
PROGRAM = 'exec 3> "$0"; echo; read _; sleep 0.2; test -e "$0"; readlink /proc/self/fd/3'


async def path_after(kernel, way, path):
    kernel.lasting.is_brief = way == "time"
    command = ["sh", "-c", PROGRAM, path]
    process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    async with process.stdio:
        await process.stdout.receive_some()
        if way == "notification":
            await trio.to_thread.run_sync(kernel.invalidate_entry, ROOT_INODE, os.fsencode(path.name))
        elif way == "epoch":
            kernel.renew_names()
        await process.stdin.send_all(b"\n")
        shown = await process.stdout.receive_some()
        await process.wait()
    return shown.decode().strip()


@pytest.mark.parametrize("way", ["time", "notification", "epoch"])
async def test_an_open_file_keeps_its_path_only_if_its_name_expires(tmp_path, way):
    kernel = make_mount("direct", MemoryFiles(os.getuid(), os.getgid()), tmp_path, {"fsname=memory"}, 30.0)
    kernel.attach()
    try:
        if way == "epoch" and not kernel.has_epochs:
            way = "notification"  # this kernel has nothing else
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kernel.serve)
            try:
                shown = await path_after(kernel, way, tmp_path / "file")
            finally:
                await kernel.unmount()
    finally:
        kernel.detach()
    expires = way == "time" or (way == "notification" and kernel.has_expiry)
    assert shown == f"{tmp_path}/file" + ("" if expires else " (deleted)")
