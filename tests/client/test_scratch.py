"""Scratch maps and lists behave like dictionaries and lists, wherever their entries are."""

import sqlite3

from hypothesis import given
from hypothesis import strategies as st

from cloudverge_client.scratch import IN_MEMORY, ScratchList, ScratchMap

KEYS = st.binary(max_size=2)


@given(st.lists(st.tuples(KEYS, st.none() | st.integers())), st.none() | KEYS, st.none() | KEYS)
def test_a_map_has_the_entries_of_a_dictionary_in_the_order_of_their_keys(changes, low, high):
    scratch, plain = ScratchMap(3), {}
    for key, value in changes:
        if value is None:
            assert scratch.pop(key, None) == plain.pop(key, None)
        else:
            scratch[key] = plain[key] = value
    inside = [key for key in sorted(plain) if (low is None or low < key) and (high is None or key < high)]
    assert list(scratch.between(low, high)) == [(key, plain[key]) for key in inside]
    assert dict(scratch) == plain


def test_a_long_list_gives_all_values_in_their_order():
    values = [f"name {number} \udce9" for number in range(3 * IN_MEMORY + 1)]
    scratch = ScratchList(values)
    assert (list(scratch), len(scratch)) == (values, len(values))


def test_a_map_keeps_its_entries_in_memory_when_the_disk_is_full(monkeypatch):
    connect = sqlite3.connect

    def to_a_small_disk(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.execute("pragma max_page_count = 4")
        return connection

    monkeypatch.setattr(sqlite3, "connect", to_a_small_disk)
    scratch, plain = ScratchMap(5), {number: b"%d" % number * 100 for number in range(500)}
    scratch.update(plain)
    assert dict(scratch.between()) == plain
