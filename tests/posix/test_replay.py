"""The calls that create inotify events, in a real kernel that has already cached the names after the change."""

import itertools
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import trio

from cloudverge_client.otherdevices.foreignevents import Place, State, events_between
from cloudverge_mount.kernel.bindings import make_mount
from cloudverge_mount.kernel.replayanswers import SIMULATED
from cloudverge_mount.process import eventcalls
from cloudverge_mount.process.eventscenes import scene
from cloudverge_mount.process.inotifyreplay import Caller
from cloudverge_protocol.ids import ROOT_INODE
from tests.devices.watcher import Watcher
from tests.posix.memory.memoryfiles import MemoryFiles

pytestmark = [
    pytest.mark.trio,
    pytest.mark.posix,
    pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="no /dev/fuse"),
]

READ = "grep -rs . a b d new; ls -di a b d new 2>&1; true"
CHANGES = {
    "rm a": "DELETE a",
    "rm -r d": "DELETE d",
    "mv a new": "MOVED_FROM a, MOVED_TO new",
    "mv a b": "MOVED_FROM a, MOVED_TO b",
    "mv d new": "MOVED_FROM d, MOVED_TO new",
    "mv d new; mkdir d": "MOVED_FROM d, MOVED_TO new, CREATE d",
    "echo saved > new; mv new a": "MOVED_TO a",
    "mv a new; echo next > a": "MOVED_FROM a, MOVED_TO new, CREATE a, MODIFY a, CLOSE_WRITE a",
    "mv a new; mv b a; mv new b": "MOVED_FROM b, MOVED_TO a, MOVED_FROM a, MOVED_TO b",
}


@asynccontextmanager
async def mounted(files: MemoryFiles, path: Path, options: set[str]) -> AsyncIterator[Caller]:
    kernel = make_mount("direct", files, path, {"fsname=memory", *options}, 30.0)
    kernel.attach()
    try:
        command = [sys.executable, eventcalls.__file__, path, *kernel.device.split(":")]
        process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        kernel.replay.begin(process.pid, lambda inode: inode)
        async with trio.open_nursery() as nursery, process.stdio:
            nursery.start_soon(kernel.serve)
            try:
                yield Caller(process, kernel.replay)
            finally:
                process.kill()
                await process.wait()
                await trio.run_process([*(("fusermount3", "-u") if os.getuid() else ("umount",)), path])
    finally:
        kernel.detach()


async def shell(folder: Path, script: str) -> bytes:
    return (
        await trio.run_process(["sh", "-c", f'cd "$0" || exit; {script}', folder], capture_stdout=True)
    ).stdout


def state_of(files: MemoryFiles, folder: int) -> State:
    entries = {name: files.rows.dentry(folder, name) for name in (b"a", b"b", b"d", b"new")}
    return {Place(folder, name): entry and files.rows.inode(entry.ino) for name, entry in entries.items()}


@pytest.mark.parametrize("options", [set(), {"default_permissions"}], ids=["plain", "checked"])
@pytest.mark.parametrize("change", CHANGES)
async def test_a_repeated_change_has_its_events_and_leaves_each_name_with_its_file(tmp_path, change, options):
    files, numbers = MemoryFiles(os.getuid(), os.getgid()), itertools.count(SIMULATED)
    async with mounted(files, tmp_path, options) as caller:
        await shell(tmp_path, "mkdir folder")  # missing names of the root are not cached
        folder, inode = tmp_path / "folder", await files.lookup(ROOT_INODE, b"folder")
        way = [(Place(ROOT_INODE, b"folder"), inode)]
        await shell(folder, "echo first > a; echo second > b; mkdir d; echo third > d/file")
        before = state_of(files, inode.ino)
        contents = await shell(folder, f"{change}; {READ}")
        with closing(await trio.to_thread.run_sync(Watcher, folder)) as watcher:
            for event in events_between(before, state_of(files, inode.ino)):
                is_alive = files.rows.inode(event.inode.ino) is not None
                await caller.play(scene(event, way, way, numbers, is_alive=is_alive))
            watcher.listen(5.0, quiet_s=0.0)
        contents_after = await shell(folder, READ)
    assert contents_after == contents
    assert ", ".join(map(" ".join, watcher.said())) == CHANGES[change]
