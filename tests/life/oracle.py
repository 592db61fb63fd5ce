"""What must be true in the life of a space, from trees and times alone. Pure, and uses nothing of the product."""

import os
from collections import Counter
from typing import NamedTuple

from tests.life.tree import contents, differing, expect_equal, files, is_within, without_folder_times

DAY_S = 86_400
OPLOG_S = 90 * DAY_S
LASTING_S = 100  # the promise is a minute; the rest is for the time between a change and the look at it
MARGIN_S = 600


class Debt(NamedTuple):
    """Contents that were at a path, and must be restorable until a time."""

    path: bytes
    data: bytes
    until_s: float


class Memory:
    """All that was seen. ``tree`` is the present."""

    def __init__(self):
        self.tree = {}
        self.snapshots = {}
        self.saves = {b""}  # a file is empty between its truncation and the first write
        self._since_s = {}
        self._debts = []

    def observe(self, tree, began_s, now_s, *, by_product=False):
        """Between these times, the present became ``tree``. What the product replaces is owed however young."""
        present, placed = contents(tree), {(path, tree[path].data) for path in files(tree)}
        for path in files(self.tree):
            data = self.tree[path].data
            has_lasted = began_s - self._since_s[path, data] > LASTING_S
            if (by_product and data not in present) or (has_lasted and (path, data) not in placed):
                self._debts.append(Debt(path, data, began_s + DAY_S - MARGIN_S))
        self._since_s = {key: self._since_s.get(key, now_s) for key in placed}
        self.saves |= present
        self.tree = tree

    def debts(self, now_s):
        self._debts = [debt for debt in self._debts if debt.until_s > now_s]
        return self._debts

    def forgive(self):
        """The user may purge files, and empty the trash."""
        self._debts = []


def check_restored(before, source, after):
    """After a restore over existing files: all of the source is there, and what was created since stays."""

    def within_source(node):
        return node._replace(links=tuple(path for path in node.links if path in source))

    expect_equal(
        {path: within_source(node) for path, node in after.items() if path in source}, source, "restored"
    )

    def is_moved_link(path):
        """A hard link that was only renamed is still the restored file. Further links keep their contents."""
        links = before[path].links if path in before and path in after else ()
        return any(
            each in source and each in after[path].links and len(links) <= len(source[each].links)
            for each in links
        )

    newer = [
        {path: node.alone() for path, node in tree.items() if path not in source and not is_moved_link(path)}
        for tree in (after, before)
    ]
    expect_equal(*newer, "what was created since")


def _is_mixed(data, versions):
    """Whether an overwrite in place has got halfway: the beginning is of one version, and the rest of another."""
    ends = {len(os.path.commonprefix([data, each])) for each in versions}  # noqa: RUF071
    return any(each[end:] == data[end:] for end in ends for each in versions)


def check_between(found, trees, what, incomplete):
    """A backup from an unknown moment, at which the files were like one of ``trees`` or on their way to the next.

    ``incomplete``: the paths that the export has reported as still being uploaded.
    """
    anywhere = {data for tree in trees for data in contents(tree)}
    for path in files(found):
        data = found[path].data
        here = {tree[path].data for tree in trees if path in tree}
        is_lock = os.path.basename(path) == b"x.lock"
        is_begun = any(each.startswith(data) for each in here or anywhere)
        is_begun = is_begun or (path in incomplete and _is_mixed(data, here or anywhere))
        assert is_lock or is_begun, f"{what} has wrong bytes in {path}: {found[path]}"
    for path in files(trees[0]):
        if all(tree.get(path) == trees[0][path] for tree in trees):
            is_whole = path in found and found[path].data == trees[0][path].data
            assert is_whole, f"{what} has {found.get(path)} in {path}, which was always {trees[0][path]}"


def _unlinked_by_both(base, offline, online):
    """Contents with several names, each of which one of the two devices has removed or replaced."""

    def names(tree, data):
        return {path for path in files(tree) if tree[path].data == data}

    found = set()
    for data in contents(base):
        here, there = names(offline, data), names(online, data)
        if here | there <= names(base, data) and not here & there:
            found.add(data)
    return found


def check_reconciled(base, offline, online, result, *, has_moves, in_doubt=()):
    """Two devices have made ``offline`` and ``online`` of ``base``, and have met again.

    ``in_doubt``: paths whose changes have left the oplog. The returning device must assume new contents there.
    """
    base, offline, online, result = map(without_folder_times, (base, offline, online, result))
    mine, theirs = differing(base, offline), [*differing(base, online), *in_doubt]
    if not any(is_within(a, b) or is_within(b, a) for a in mine for b in theirs):
        merged = {path: (offline if path in mine else online).get(path) for path in {*offline, *online}}
        expect_equal(
            result, {path: node for path, node in merged.items() if node}, "work that does not overlap"
        )
        return
    old, here, there, now = map(contents, (base, offline, online, result))
    lost = (((here | there) - old) | (here & there)) - now - _unlinked_by_both(base, offline, online)
    assert not lost, f"lost: {[data[:14] for data in lost]}"
    assert now <= here | there, f"contents that no device had: {[data[:14] for data in now - here - there]}"
    temporary = [
        path for path in result if os.path.basename(path).startswith((b".saving", b"x.lock", b"x ("))
    ]
    assert not temporary, f"temporary names are back: {temporary}"
    if not has_moves:
        _check_places(base, offline, online, result, in_doubt)


def _check_places(base, offline, online, result, in_doubt):
    """Each save is at its own path with its attributes, or beside it if the other device has taken the path."""
    counts = Counter(node.data for node in result.values())
    for own, other in ((offline, online), (online, offline)):
        for path in files(own):
            node, rival = own[path], other.get(path)
            in_the_way = any(not each.is_dir and path.startswith(at + b"/") for at, each in other.items())
            if node.data in contents(base) or node.links or in_the_way or (rival and rival.links):
                continue
            places = [at for at, each in result.items() if each.data == node.data]
            is_contested = rival and rival.data != node.data and rival.data not in contents(base)
            if (is_contested or path in in_doubt) and own is offline:
                assert os.path.dirname(path) in map(os.path.dirname, places), f"{path} went to {places}"
            else:
                assert path in places, f"{path} went to {places}"
            if path not in base or not base[path].links:
                assert counts[node.data] == 1, f"needless copies of {path}: {places}"
            if is_contested or not rival:
                found = [result[at].attributes for at in places]
                assert own is online or node.attributes in found, f"{path} had {node}, and has {found}"
