"""What reconciling must achieve, judged from four trees alone. It imports nothing of the product.

A tree maps each path, a tuple of names, to a ``Node``. ``base``: when the laptop left. ``mine``: on the laptop before
its return. ``theirs``: on the servers before that. ``result``: on the servers afterwards.
"""

import re
from typing import NamedTuple

MARK = re.compile(rb" \([^()]+, \d{4}-\d\d-\d\d\)(?: \d+)?")
DATABASE = (b"db", b"db-wal")


class Node(NamedTuple):
    """``data``: contents or the target of a symlink; None for a folder."""

    id: int
    data: bytes | None
    attributes: tuple


def plain(path):
    """A path without the marks of conflicts. Long names are cut for them."""
    return tuple(MARK.sub(b"", name)[:100] for name in path)


def places(tree, node_id):
    return {(tree[path[:-1]].id, path[-1]) for path, node in tree.items() if path and node.id == node_id}


def datas(tree):
    return {node.data for node in tree.values()} - {None}


def find(tree, node_id):
    return next((node for node in tree.values() if node.id == node_id), None)


def has_moved(base, side, tree, path):
    """Whether ``side`` has changed the names of the file at ``path`` of ``tree``, or of a folder above it."""
    ids = [tree[path[:depth]].id for depth in range(1, len(path) + 1)]
    return any(places(side, each) not in (set(), places(base, each)) for each in ids)


def is_work(base, tree, path):
    """Whether a file has contents or a name that it did not have."""
    node, was = tree[path], find(base, tree[path].id)
    is_new_name = (tree[path[:-1]].id, path[-1]) not in places(base, node.id)
    return node.data is not None and (was is None or was.data != node.data or is_new_name)


def is_saved(base, node):
    return node.data is not None and node.data not in datas(base)


def their_work_keeps_its_name(base, mine, theirs, result):
    for path, node in theirs.items():
        if is_saved(base, node):
            assert node.data in datas(result), path
            if not has_moved(base, mine, theirs, path) and len(places(theirs, node.id)) == 1:
                assert path in result, path
                assert result[path].data == node.data, path


def my_work_returns_with_its_attributes(base, mine, theirs, result):
    for path, node in mine.items():
        if not is_saved(base, node):
            continue
        found = {at: each for at, each in result.items() if each.data == node.data}
        assert found, path
        if not has_moved(base, theirs, mine, path):
            assert plain(path) in map(plain, found), path
        was, other = find(base, node.id), find(theirs, node.id)
        if node.data not in datas(theirs) and (other is None or other.attributes == was.attributes):
            assert {each.attributes for each in found.values()} == {node.attributes}, path


def what_i_moved_survives_its_deletion(base, mine, theirs, result):
    for path, node in mine.items():
        if path and is_work(base, mine, path) and find(theirs, node.id) is None:
            assert node.data in datas(result), path


def nothing_else_appears_or_vanishes(base, mine, theirs, result):
    assert datas(result) <= datas(mine) | datas(theirs)
    assert {plain(path[-1:]) for path in result} <= {plain(path[-1:]) for path in (*mine, *theirs)}
    for path, node in base.items():
        same = [tree.get(path) == node for tree in (mine, theirs)]
        if node.data is None or plain(path)[-1] in DATABASE or len(places(base, node.id)) > 1:
            continue
        if all(same):
            assert node.data in datas(result), path
        for kept, other in ((mine, theirs), (theirs, mine)):
            is_untouched = kept.get(path) == node and not has_moved(base, kept, base, path)
            if is_untouched and find(other, node.id) is None:
                assert find(result, node.id) is None, path


def databases_are_whole(base, mine, theirs, result):
    def pairs(tree):
        logs = ((path, (*path[:-1], path[-1] + b"-wal")) for path in tree if plain(path[-1:]) == (b"db",))
        return {(tree[path].data, tree[log].data if log in tree else None) for path, log in logs}

    assert pairs(result) <= pairs(mine) | pairs(theirs)
    assert (pairs(mine) | pairs(theirs)) - pairs(base) <= pairs(result)


def copies_are_for_conflicts(base, mine, theirs, result):
    for path in new_copies(base, result):
        node = result[path]
        rivals = [
            result[at] for at in result if at[:-1] == path[:-1] and at != path and plain(at) == plain(path)
        ]
        if plain(path)[-1] not in DATABASE:
            assert rivals, path
            if node.data is not None and len(places(result, node.id)) == 1 and find(base, node.id) is None:
                assert any(rival.data != node.data or find(mine, rival.id) for rival in rivals), path


def new_copies(base, result):
    old = {path[-1:] for path in base}
    return [path for path in result if path and MARK.search(path[-1]) and path[-1:] not in old]


def all_my_work_is_set_aside(base, mine, theirs, result, copies):
    """For a return without a plan. ``copies``: the paths in one recovery folder, each with its ``Node.data``."""
    assert result == theirs
    for path, node in mine.items():
        if path and (
            is_work(base, mine, path) or (mine[path[:-1]].id, path[-1]) not in places(base, node.id)
        ):
            assert copies.get(path, "no copy") == node.data, path
    for path, data in copies.items():
        assert mine[path].data == data, path


SAFETY = (
    their_work_keeps_its_name,
    my_work_returns_with_its_attributes,
    what_i_moved_survives_its_deletion,
    databases_are_whole,
)
TIDINESS = (nothing_else_appears_or_vanishes, copies_are_for_conflicts)
