"""The pure function of the commit agrees with the model, for all sequences of up to three commands."""

import itertools

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.commit import items
from cloudverge_metaserver.commit.items import Items, NameChange, Restorable
from cloudverge_metaserver.database import departures
from cloudverge_metaserver.database.departures import Item
from cloudverge_protocol.moments import at_moment
from tests.metaserver.conftest import NOW_NS
from tests.metaserver.identity.model import START, STEPS, Impossible, Model, Numbering, check_right

SESSIONS = {"ann": 1, "bob": 2, "guest": 3}
REUSED = (
    "mv s g; wait; new s; rm s; wait; new s; share s"  # two other files have had the name of a shared one
)


class Run:
    """Each command is a batch. Purges and lists need the database, so ``test_stored_items`` has them."""

    def __init__(self, lines):
        self.model = Model(dict.fromkeys(SESSIONS, itertools.count(10_000)), NOW_NS)
        self.items, self.numbering, self.seqs, self.trash = Items(), Numbering(), itertools.count(1), {}
        for line in START.split("; "):
            self.do(*line.split())
        self.model.granted = self.model.at((1, b"d")).ino
        for line in lines:
            self.do(*line.split())

    def do(self, verb, *paths):
        model = self.model
        before = {place: (model.at(place), doc) for place, doc in model.docs.items()}
        if verb in ("restore", "undo"):
            self._restore(model.allowed(*paths))
        elif verb in ("revert", "reclaim"):
            self._restore_over(model.allowed(*paths), is_own=verb == "revert")
        elif verb != "share":
            model.do(verb, *paths)
        self._commit()
        if verb in ("share", "undo"):  # the page's Undo binds the rights again
            place = model.place(*paths)
            model.share(place).bound = self._held(place)
            self.items.names[place] = self.items.names[place]._replace(moved_seq=None, is_shared=True)
        for place, (inode, doc) in before.items():
            if model.rows.inode(inode.ino) is None:
                self.trash.pop(doc, None)
                self.trash[doc] = place, inode
        self._check()

    def _restore(self, place):
        folders, numbers = self.model.folders, self.numbering.items | {self.model.folders[1]: 1}
        for doc, ((folder, name), inode) in reversed(self.trash.items()):
            if name == place[1]:
                self.items.restorable = Restorable(
                    {(inode.ino, numbers[folders[folder]], name): numbers[doc]},
                    {place[0]: numbers[folders[place[0]]]},
                    {numbers[doc]} if doc.place else set(),
                )
                return self.model.restore(place, inode, doc, folder)
        raise Impossible

    def _restore_over(self, place, is_own):
        """Bring back the last earlier contents of this name: those of its present file, or of another one."""
        model, numbers, now = self.model, self.numbering.items, self.model.existing(place)
        for at, inode, doc in reversed(model.states):
            if at == place and inode.size != now.size and (doc is model.docs[place]) == is_own:
                is_last_here = (doc.place or doc.left) == place
                states = {(place, (inode.btime_ns, inode.mtime_ns, inode.size)): [numbers[doc]]}
                named = {numbers[each] for each in model.docs.values()}
                model.restore_over(
                    place, replace(inode, ino=at_moment(inode.ino, 1)), doc, may_return=is_last_here
                )
                self.items.restorable = Restorable(named=named, states=states if is_last_here else {})
                return
        raise Impossible

    def _commit(self):
        model = self.model
        folders = {folder for folder, _ in model.docs} if model.device == "guest" else ()
        self.items.outside = {folder for folder in folders if not model.is_granted(folder)}
        for op, inode, target in model.changes:
            if isinstance(op, NameChange):
                self.items.apply(op, next(self.seqs), SESSIONS[model.device], inode, target)
        model.changes.clear()
        self.items.settle()

    def _held(self, place):
        ino, item = self.model.existing(place).ino, self.items.names[place]
        return item.number or ino, item.generation

    def _check(self):
        held = {place: self._held(place) for place in self.items.names}
        self.numbering.check(self.model, {place: item for place, (item, _) in held.items()})
        inodes = {bound: self.model.at(place).ino for place, bound in held.items()}
        for right in self.model.rights:
            check_right(self.model, right, inodes.get(right.bound))


def explore(depth, steps=STEPS, lines=()):
    """Returns the number of possible sequences."""
    count, run = 0, None
    for step in steps if depth else ():
        run = run or Run(lines)
        try:
            run.do(*step.split())
        except Impossible:
            run = None if step.startswith(("restore", "undo")) else run
            continue
        except AssertionError as error:
            raise AssertionError(f"{error}, after: {'; '.join((*lines, step))}") from error
        count, run = count + 1 + explore(depth - 1, steps, (*lines, step)), None
    return count


@pytest.mark.parametrize(("depth", "least"), [(2, 1_000), pytest.param(3, 40_000, marks=pytest.mark.slow)])
def test_all_short_sequences_agree_with_the_model(depth, least):
    count = explore(depth)
    print(f"{count} sequences")
    assert count > least


def test_short_sequences_agree_with_the_model_if_other_files_had_the_name():
    assert explore(2, lines=REUSED.split("; ")) > 1_000


def ignores_sharing(self, last, seq, original=Items._continued):
    if last.to in self.names:
        self.names[last.to] = self.names[last.to]._replace(moved_seq=last.seq)
    return original(self, last, seq)


def has_one_generation(number, _generation, *rest):
    return Item(number, 0, *rest)


def forgets_the_item(self, op, seq, session, inode, own, original=Items._arrive):
    original(self, op, seq, session, inode, own._replace(number=-seq))


WITHOUT = {
    "1, a name in use": (Items, "_replace_file", Items._replace_other),
    "2, the same inode": (items, "_returned", lambda *_: None),
    "2, a restored copy": (Items, "_restored", lambda *_: None),
    "3, a save": (Items, "_continued", lambda *_: None),
    "3, only at once": (departures, "GAP_NS", 10**18),
    "3, only a new file": (items, "NEW_NS", 10**18),
    "3, not after the trash": (items, "_is_thrown_away", lambda *_: False),
    "4, the item follows": (Items, "_arrive", forgets_the_item),
    "5, sharing ends a save": (Items, "_continued", ignores_sharing),
    "6, no right returns": (items, "Item", has_one_generation),
}


@pytest.mark.parametrize("rule", WITHOUT)
def test_the_model_finds_a_fault_if_a_rule_is_taken_out(monkeypatch, rule):
    monkeypatch.setattr(*WITHOUT[rule])
    with pytest.raises(AssertionError, match=", after: "):
        explore(3, ["mv f g", "share g", "new f", "wait", "mv s f", "mv f s", "trash f", "restore f"])


def is_new_if_edited(_item, inode, now_ns):
    return now_ns - inode.mtime_ns <= items.NEW_NS


def ignores(field, original):
    return lambda *rest: original(
        *(replace(each, **{field: 0}) if hasattr(each, field) else each for each in rest)
    )


def takes_each_exchange_for_a_save(self, op, inode, target, original=Items._keeps_items):
    return original(self, replace(op, flags=0), inode, target)


def trusts_each_slow_file(item, inode, op, original=items._is_temporary):
    return original(item._replace(born_ns=None) if getattr(op, "just_written", 0) else item, inode, op)


# The rule, its replacement, and the commands before the last two.
WITHOUT_AFTER = {
    "1, not for a copy of another file": (items, "is_restore", lambda _: False, REUSED),
    "1, for a copy of the same file": (Items, "_items_with", lambda *_: [], "write f"),
    "1, not for an exchange of old files": (Items, "_keeps_items", takes_each_exchange_for_a_save, "wait"),
    "2, a copy that replaces another file": (Items, "_restored_over", lambda *_: None, REUSED),
    "3, a slow save": (items, "_is_temporary", ignores("just_written", items._is_temporary), "slow t"),
    "3, no old file after a slow save": (items, "_is_temporary", trusts_each_slow_file, "slow t; mv t s"),
    "3, no edited old file": (items, "_is_new", is_new_if_edited, "write s"),
    "3, not after the user's deletion": (
        items,
        "_is_thrown_away",
        ignores("by_user", items._is_thrown_away),
        "write f",
    ),
}


@pytest.mark.parametrize("rule", WITHOUT_AFTER)
def test_the_model_finds_a_fault_if_a_rule_for_restores_exchanges_or_new_files_is_taken_out(
    monkeypatch, rule
):
    *change, before = WITHOUT_AFTER[rule]
    steps = ["mv f u", "mv t f", "mv s f", "swap f s", "discard f", "new f", "revert f", "reclaim s"]
    explore(2, steps, before.split("; "))
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError, match=", after: "):
        explore(2, steps, before.split("; "))


@pytest.mark.parametrize(
    ("lines", "shared"),
    [
        ("new t; sleep; mv t f", "f"),
        ("mv f f~; new f; mv f f~; new f", "f"),
        ("ln f f~; new t; mv t f", "f"),
        ("new t; wait; mv f u; mv t f; rm u", "f"),
        ("rm f; new f", "f"),
        ("write f; trash f; new f", "f"),
        ("new t; swap t f; rm t", "f"),
        ("mv f f~; new f; rm f; mv f~ f", "f"),
        ("slow t; swap f t; rm t", "f"),
        ("slow t; mv f u; mv t f; rm u", "f"),
        ("write f; revert f", "f"),
        ("mv f f~; new f; sleep; discard f; back f~ f", "f"),
        ("mv f f~; new f; discard f; wait; back f~ f", None),
        ("mv f f~; new f; discard f; bob; back f~ f", None),
        ("mv f f~; new f; discard f; mv f~ f", None),
        ("back f g; new f", "g"),
        ("new t; mv f g; back t f", "g"),
        ("swap f s", "s"),
        ("write s; swap f s", "s"),
        ("slow t; sleep; mv f g; mv t f", "g"),
        ("write s; mv f g; mv s f", "g"),
        ("mv f g; wait; new f; mv f h; wait; mv g f; reclaim f", None),
        ("write f; discard f; new f", None),
        ("mv f g; wait; new f", "g"),
        ("mv f g; bob; new f", "g"),
        ("mv f g; share g; new f", "g"),
        ("mv f g; mv s f", "g"),
        ("new t; share t; mv f g; mv t f", "g"),
        ("mv f s; sleep; mv s f", "f"),
        ("mv f s; write s; mv s f", None),
        ("mv s f; sleep; mv f s", None),
        ("mv s f; wait; new s; rm s; mv f s", None),
        ("trash f; new f", None),
        ("trash f; restore f", None),
        ("ln f g; trash f; ln g f", None),
    ],
)
def test_the_share_of_f_is_where_the_manual_says(lines, shared):
    model = Run(lines.split("; ")).model
    assert model.reached_by(model.rights[0]) == (shared and model.at(model.place(shared)).ino)
