"""Buffers are used again, but never while somebody can see them, and never without a limit."""

import threading

from cloudverge_protocol.bufferpool import STEP_BYTES, BufferPool


def test_a_buffer_is_used_again_after_its_last_view_is_gone():
    pool = BufferPool()
    first = pool.take(1000)
    first[:] = b"a" * 1000
    part = first[10:20]
    del first
    second = pool.take(1000)
    second[:] = b"b" * 1000
    assert part == b"a" * 10
    del part
    assert pool.take(999) == b"a" * 999


def test_a_full_pool_lends_again_when_another_thread_lets_go():
    pool = BufferPool(lent_bytes=2 * STEP_BYTES)
    held = [pool.take(STEP_BYTES), pool.take(1)]
    assert pool.take(1) is None
    thread = threading.Thread(target=held.clear)
    thread.start()
    thread.join()
    assert len(pool.take(2 * STEP_BYTES)) == 2 * STEP_BYTES


def test_only_a_few_free_buffers_are_kept():
    pool = BufferPool(free_bytes=2 * STEP_BYTES)
    held = [pool.take(1) for _ in range(5)]
    for index in range(5):
        held[index][0] = 1
    held.clear()
    held = [pool.take(1) for _ in range(5)]
    assert [view[0] for view in held] == [1, 1, 0, 0, 0]
    held.clear()
    pool.release()
    assert pool.take(1)[0] == 0
