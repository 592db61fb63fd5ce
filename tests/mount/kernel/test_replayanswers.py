"""The answers to the process that repeats the changes of other devices."""

import errno
import stat
import struct

import pytest

from cloudverge_mount.kernel.protocol.abi import Opcode
from cloudverge_mount.kernel.protocol.arguments import Lookup, Release, Unlink
from cloudverge_mount.kernel.protocol.requests import Request
from cloudverge_mount.kernel.replayanswers import ReplayAnswers
from cloudverge_protocol.inodes import Inode

pytestmark = pytest.mark.trio

PROCESS, PROGRAM = 70, 71
FILE = Inode(12, stat.S_IFREG | 0o644, 0, 0, 1, 5, 0, 0, 0, 0, parent=1)
ORDINARY = b"ordinary"


async def ordinary(request, body):
    return ORDINARY


@pytest.fixture
def table():
    return dict.fromkeys(map(int, Opcode), ordinary)


@pytest.fixture
def answers(table):
    answers = ReplayAnswers(table)
    answers.begin(PROCESS, lambda inode: inode)
    answers.show({(1, b"file"): FILE}, {(1, b"file"): None})
    return answers


async def ask(table, opcode, body, pid=PROCESS):
    return await table[opcode](Request(opcode, 5, 1, 0, 0, pid, body), body)


def node_of(reply):
    """The inode number in the reply to a LOOKUP; 0: the name does not exist."""
    return struct.unpack_from("<Q", reply, 16)[0]


async def test_only_the_process_sees_a_removed_name_until_it_removes_it(table, answers):
    assert node_of(await ask(table, Opcode.LOOKUP, Lookup(b"file"))) == FILE.ino
    assert await ask(table, Opcode.LOOKUP, Lookup(b"file"), PROGRAM) == ORDINARY
    for error in (errno.ESTALE, 0):  # the kernel repeats the call without its cache
        assert node_of(await ask(table, Opcode.LOOKUP, Lookup(b"file"))) == FILE.ino
        assert struct.unpack_from("<i", await ask(table, Opcode.UNLINK, Unlink(b"file")), 4) == (-error,)
    assert node_of(await ask(table, Opcode.LOOKUP, Lookup(b"file"))) == 0
    assert await ask(table, Opcode.UNLINK, Unlink(b"file"), PROGRAM) == ORDINARY


async def test_a_file_whose_pages_are_outdated_is_not_shown(table, answers):
    answers.begin(PROCESS, lambda inode: None)
    reply = await ask(table, Opcode.LOOKUP, Lookup(b"file"))
    assert struct.unpack_from("<i", reply, 4)[0] == -errno.ENOMEM


async def test_its_files_are_closed_without_its_pid(table, answers):
    (handle,) = struct.unpack_from("<Q", await ask(table, Opcode.OPEN, None), 16)
    assert await ask(table, Opcode.RELEASE, Release(handle, 0, 0, 0), 0) != ORDINARY
    assert await ask(table, Opcode.RELEASE, Release(1, 0, 0, 0), 0) == ORDINARY


async def test_after_the_end_every_request_is_ordinary(table, answers):
    answers.end(for_ever=True)
    answers.begin(PROCESS, lambda inode: inode)
    assert await ask(table, Opcode.LOOKUP, Lookup(b"file")) == ORDINARY
    assert await ask(table, Opcode.RELEASE, Release(1 << 62, 0, 0, 0)) == ORDINARY
