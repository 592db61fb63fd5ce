"""Finds the branches that ``git gc`` on this device has packed, and that changes of other devices would hide. Pure.

``git gc`` moves each branch from its own file, such as refs/heads/topic, to a line of ``packed-refs``. Git ignores that
line if the branch also has a file, and it reads only one ``packed-refs``.

Example: offline, Ann commits to topic and runs ``git gc``. Bob's desktop also replaces ``packed-refs``, so hers becomes
a conflict copy, which git does not read. Git would delete her commits some weeks later. So reconciling gives her branch
its own file again, and then treats that like any other file of hers.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from cloudverge_client.journal.merging.survey import Survey
from cloudverge_client.journal.reconcile import Place
from cloudverge_protocol.ids import NAME_MAX
from cloudverge_protocol.operations import Rename, Rmdir

PACKED: Final = b"packed-refs"
DEPTH_MAX: Final = 32


class PackedRef(NamedTuple):
    """A branch ``name`` that this device's ``packed-refs``, the inode ``packed``, may list.

    Its file belongs at ``place``.
    """

    packed: int
    name: bytes
    place: Place


def hidden_refs(survey: Survey) -> Iterator[PackedRef]:
    """The branches that this device may have packed, and that a merge would hide from git."""
    mine, view = survey.mine, survey.view
    packed = {folder: ino for (folder, name), ino in mine.after.items() if name == PACKED and ino}
    if not packed:
        return
    updated = {(op.new_parent, op.new_name) for op in mine.name_changes if isinstance(op, Rename)}
    deleted: dict[int, Place] = {
        op.ino: (op.parent, op.name) for op in mine.name_changes if isinstance(op, Rmdir)
    }
    for place in (place for place, ino in mine.after.items() if not ino):
        (folder, name), target = place, place
        while folder not in packed and name.count(b"/") < DEPTH_MAX:
            above = deleted.get(folder) or next(iter(view.names(folder)), None)
            if above is None:
                break
            # Git has removed the branch's emptied folder, so the file for "topic/one" is named "topic-one".
            if folder in deleted:
                target = above[0], (above[1] + b"-" + target[1])[:NAME_MAX]
            folder, name = above[0], above[1] + b"/" + name
        if folder not in packed or not name.startswith(b"refs/") or view.at(target):
            continue
        is_replaced = survey.differs_there((folder, PACKED))
        if place in updated:
            is_hidden = is_replaced or survey.differs_there(place)
        else:
            is_hidden = is_replaced and mine.before[place] > 0 and not survey.differs_there(place)
        if is_hidden:
            yield PackedRef(packed[folder], name, target)


def loose_refs(text: bytes) -> dict[bytes, bytes]:
    """For each branch in the text of a ``packed-refs``, the contents that its own file would have."""
    lines = (line.partition(b" ") for line in text.splitlines())
    return {name: commit + b"\n" for commit, _, name in lines if name.startswith(b"refs/")}
