"""The order of operations: which of them wait for others, or for bytes to become durable."""

from cloudverge_client.journal.order import Held, Holding
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import ChunkDone, Rename, Setattr, Write

FOLDER, OTHER = 1, 2
X, Y = 10, 11


def rename(hold: int, ino: int, folder: int = FOLDER) -> Held:
    op = Rename(folder, b"a", folder, b"b", ino, 0, 0, False, 2000 + hold, 0, 0)
    return Held(hold, op, (folder, ino))


def setattr_(hold: int, ino: int) -> Held:
    return Held(hold, Setattr(ino, 0), (ino,))


def write(hold: int, ino: int, chunk: int = 5) -> Held:
    return Held(hold, Write(ino, (Extent(0, 1, chunk, 0),), 1, 0, 0), (ino,))


def waiting(holding: Holding, ino: int = X, number: int = 0) -> Held:
    held = rename(1, ino)
    holding.add(held, [(ino, number)])
    return held


def test_a_rename_waits_until_its_file_has_no_dirty_bytes() -> None:
    holding = Holding()
    held = waiting(holding)
    assert holding.write_passed(X, 5) == []
    assert holding.settled(X) == [held]
    assert holding.release(held) == []
    assert not len(holding)
    assert not holding.blocks(None, (FOLDER, X))


def test_a_restored_write_is_released_although_earlier_operations_are_not_in_the_journal() -> None:
    holding = Holding()
    held = write(1, X)
    holding.add(held)
    assert holding.blocks_done(5)
    assert holding.release(held) == []
    assert not holding.blocks_done(5)


def test_a_rename_waits_for_spilled_bytes_until_their_write_is_in_the_journal() -> None:
    holding = Holding()
    held = waiting(holding, number=4)
    assert holding.write_passed(X, 3) == []
    assert holding.write_passed(X, 4) == [held]


def test_a_rename_waits_for_newer_spilled_bytes_that_replace_the_old_ones() -> None:
    holding = Holding()
    held = waiting(holding, number=4)
    holding.spilled_over(X, 7)
    assert holding.write_passed(X, 6) == []
    assert holding.write_passed(X, 7) == [held]


def test_operations_that_share_a_row_with_a_waiting_one_wait_and_others_do_not() -> None:
    holding = Holding()
    first = waiting(holding)
    assert holding.blocks(None, (FOLDER, 99))
    assert not holding.blocks(None, (OTHER, Y))
    second = setattr_(2, X)
    holding.add(second)
    third = rename(3, Y)
    holding.add(third)
    assert holding.settled(X) == [first]
    assert holding.release(first) == [second, third]


def test_a_write_overtakes_the_operations_that_wait_for_its_bytes() -> None:
    holding = Holding()
    first = waiting(holding)
    holding.add(setattr_(2, X))
    assert not holding.blocks_write(X)
    assert holding.settled(X) == [first]


def test_a_write_does_not_overtake_operations_before_those_that_wait_for_it() -> None:
    holding = Holding()
    other = rename(1, Y)
    holding.add(other, [(Y, 0)])
    made = Held(2, Setattr(X, 0), (FOLDER, X))
    holding.add(made)
    moved = rename(3, X)
    holding.add(moved, [(X, 0)])
    assert holding.blocks_write(X)
    late = write(4, X)
    holding.add_write(late, 0)
    assert holding.settled(X) == []
    assert holding.settled(Y) == [other]
    assert holding.release(other) == [made]
    assert holding.release(made) == [late]
    assert holding.release(late) == [moved]


def test_a_second_write_waits_for_the_first() -> None:
    holding = Holding()
    holding.add(rename(1, Y), [(Y, 0)])
    holding.add(Held(2, Setattr(X, 0), (FOLDER, X)))
    first, second = write(3, X), write(4, X)
    holding.add_write(first, 0)
    holding.add_write(second, 0)
    (renamed,) = holding.settled(Y)
    (made,) = holding.release(renamed)
    assert holding.release(made) == [first]
    assert holding.release(first) == [second]


def test_a_chunk_is_done_when_no_held_write_names_it() -> None:
    holding = Holding()
    holding.add(rename(1, Y), [(Y, 0)])
    holding.add(Held(2, Setattr(X, 0), (FOLDER, X)))
    late = write(3, X, chunk=5)
    holding.add_write(late, 0)
    assert holding.blocks_done(5)
    assert not holding.blocks_done(6)
    done = Held(4, ChunkDone(5), ())
    holding.add_done(done, 5)
    (renamed,) = holding.settled(Y)
    (made,) = holding.release(renamed)
    holding.release(made)
    assert holding.release(late) == [done]
    assert not holding.blocks_done(5)


def test_fsync_finds_the_files_that_must_be_uploaded_first() -> None:
    holding = Holding()
    holding.add(rename(1, Y), [(Y, 0)])
    holding.add(Held(2, Setattr(X, 0), (FOLDER, X)))
    assert {ino for held in holding.before(X) for ino in held.sources} == {Y}
    assert holding.before(99) == []


def test_setting_an_operation_aside_includes_all_that_depend_on_it() -> None:
    holding = Holding()
    first = waiting(holding)
    second = setattr_(2, X)
    holding.add(second)
    third = Held(3, Setattr(Y, 0), (Y,))
    holding.add(third, [(Y, 0)])
    assert holding.after({X}) == [first, second]
    assert holding.after({FOLDER}) == [first, second]


def test_a_waiting_operation_still_blocks_others_after_a_later_one_was_set_aside() -> None:
    holding = Holding()
    first = waiting(holding)
    second, third = setattr_(2, X), setattr_(3, X)
    holding.add(second)
    holding.add(third)
    assert holding.release(third) == holding.release(second) == []
    assert holding.meets(X)
    later = setattr_(4, X)
    holding.add(later)
    assert holding.settled(X) == [first]
    assert holding.release(first) == [later]
    assert holding.release(later) == []
    assert not holding.meets(X)


def test_a_write_keeps_its_place_after_an_earlier_write_was_set_aside() -> None:
    holding = Holding()
    other = rename(1, Y)
    holding.add(other, [(Y, 0)])
    made = Held(2, Setattr(X, 0), (FOLDER, X))
    holding.add(made)
    holding.add(rename(3, X), [(X, 0)])
    lost, late = write(4, X), write(5, X)
    holding.add_write(lost, 0)
    holding.release(lost)
    assert holding.blocks_write(X)
    holding.add_write(late, 0)
    assert holding.settled(Y) == [other]
    assert holding.release(other) == [made]
    assert holding.release(made) == [late]
