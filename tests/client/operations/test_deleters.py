"""Which calls of unlink and rmdir are one deletion."""

import os
import threading

import pytest
import trio

from cloudverge_client.operations.deleters import PAUSE_S, Deleters, Process, process_of

pytestmark = pytest.mark.trio

SHELL = Process(10, 1, b"bash", 1)


def deleters_among(*processes):
    table = {each.pid: each for each in (SHELL, *processes)}
    return Deleters(lambda thread: table.get(thread, Process())), table


def number_of(deleters, thread):
    with deleters.of(thread) as number:
        return number


async def test_two_commands_of_a_shell_are_two_deletions():
    deleters, _ = deleters_among(Process(11, 1, b"rm", 10), Process(12, 1, b"rm", 10))
    assert number_of(deleters, 11) == number_of(deleters, 11) != number_of(deleters, 12)


@pytest.mark.parametrize("runner", [b"find", b"xargs"])
async def test_the_processes_of_find_and_xargs_are_one_deletion(autojump_clock, runner):
    deleters, _ = deleters_among(
        Process(11, 1, runner, 10), Process(12, 1, b"rm", 11), Process(13, 1, b"rmdir", 11)
    )
    first = number_of(deleters, 12)
    await trio.sleep(7200)
    assert number_of(deleters, 13) == first


async def test_no_pause_ends_the_deletion_of_rm_but_another_process_with_its_pid_does(autojump_clock):
    deleters, table = deleters_among(Process(11, 1, b"rm", 10))
    first = number_of(deleters, 11)
    await trio.sleep(7200)
    assert number_of(deleters, 11) == first
    await trio.sleep(7200)
    table[11] = Process(11, 2, b"rm", 10)
    assert number_of(deleters, 11) != first


@pytest.mark.parametrize("thread", [11, 0, 99], ids=["server", "this program", "unknown"])
async def test_a_pause_ends_the_deletion_of_other_programs_but_a_slow_call_does_not(autojump_clock, thread):
    deleters, _ = deleters_among(Process(11, 1, b"smbd", 10))
    with deleters.of(thread) as first:
        await trio.sleep(7200)
    assert number_of(deleters, thread) == first
    await trio.sleep(PAUSE_S)
    assert number_of(deleters, thread) != first


async def test_the_threads_of_a_process_are_one_deletion():
    found = await trio.to_thread.run_sync(lambda: process_of(threading.get_native_id()))
    assert (found.pid, found.parent) == (os.getpid(), os.getppid())
    deleters, table = deleters_among(Process(11, 1, b"node", 10))
    table[12] = table[11]
    assert number_of(deleters, 11) == number_of(deleters, 12)
