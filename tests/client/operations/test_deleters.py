"""Which calls of unlink and rmdir are one deletion."""

import os
import threading

import pytest
import trio

from cloudverge_client.operations.deleters import PAUSE_S, PAUSES_MAX_S, Deleters, Process, process_of

pytestmark = pytest.mark.trio

SHELL = Process(10, 1, b"bash", 1)


def deleters_among(*processes):
    table = {each.pid: each for each in (SHELL, *processes)}
    return Deleters(lambda thread: table.get(thread, Process())), table


def now_ns():
    return 10**18 + int(trio.current_time() * 10**9)


def number_of(deleters, thread, born_ns=1):
    with deleters.of(thread).deleting(born_ns, now_ns()) as number:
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
    with deleters.of(thread).deleting(1, now_ns()) as first:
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


@pytest.mark.parametrize("at_once", [1, 3])
@pytest.mark.parametrize("every_s", [0.1, 4])
async def test_temporary_files_do_not_keep_a_deletion_going(autojump_clock, every_s, at_once):
    deleters, _ = deleters_among(Process(11, 1, b"smbd", 10))
    first = number_of(deleters, 11)
    for _ in range(int(24 / every_s)):
        await trio.sleep(every_s)
        last = [number_of(deleters, 11, now_ns() - 1000) for _ in range(at_once)]
    assert first not in (*last, number_of(deleters, 11))


async def test_a_tree_that_is_newer_than_a_deletion_stays_in_one_piece(autojump_clock):
    deleters, _ = deleters_among(Process(11, 1, b"python", 10))
    number_of(deleters, 11)
    await trio.sleep(1)
    born_ns, numbers = now_ns(), set()
    for _ in range(30):
        await trio.sleep(1)
        numbers.add(number_of(deleters, 11, born_ns))
    assert len(numbers) == 1


@pytest.mark.parametrize(("name", "count"), [(b"rm", 1), (b"smbd", 2)])
async def test_an_hour_of_short_pauses_ends_the_deletion_of_all_but_commands(autojump_clock, name, count):
    deleters, _ = deleters_among(Process(11, 1, name, 10))
    numbers = set()
    for _ in range(int(PAUSES_MAX_S / 5) + 2):
        numbers.add(number_of(deleters, 11))
        await trio.sleep(5)
    assert len(numbers) == count
