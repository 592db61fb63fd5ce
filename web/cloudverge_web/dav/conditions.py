"""The conditions of a request that changes something (RFC 9110, section 13; RFC 4918, section 10.4).

WsgiDAV checks them some time before the change. A ``Guard`` checks them in the same step as the change, while no other
device can change the file.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from cloudverge_client.api.files import Files, Path, is_earlier_states, text_of
from cloudverge_protocol.errors import Code, Refused
from cloudverge_web.dav.tree import Tree
from cloudverge_web.download import is_listed

Test = tuple[bool, str, str]  # as WsgiDAV parses it: the wanted result, "entity" or "locktoken", the value


class State(NamedTuple):
    """A file or folder, as far as conditions ask."""

    tag: str
    mtime_s: int


class Conditions(NamedTuple):
    """What a request demands. ``lists``: of the header ``If``; ``tokens``: the locks that the client has there."""

    target: Path
    destination: Path | None
    match: str | None
    none_match: str | None
    unmodified_s: int | None
    lists: Mapping[Path, Sequence[Sequence[Test]]]
    tokens: Mapping[Path, Collection[str]]

    def hold(self, states: Mapping[Path, State | None]) -> bool:
        """Whether the request may go on. Pure."""
        there = states[self.target]
        if self.match is not None:
            if there is None or not is_listed(there.tag, self.match):
                return False
        elif self.unmodified_s is not None and there is not None and there.mtime_s > self.unmodified_s:
            return False
        if self.none_match is not None and there is not None and is_listed(there.tag, self.none_match):
            return False
        results = {path: self._has_true_list(path, states[path]) for path in self.lists}
        # A valid lock on another file must not excuse a lost lock on one that is changed.
        changed = (results.get(path, True) for path in (self.target, self.destination) if path is not None)
        return not results or (any(results.values()) and all(changed))

    def _has_true_list(self, path: Path, there: State | None) -> bool:
        def passes(kind: str, value: str) -> bool:
            if kind == "entity":
                return there is not None and there.tag == value.removeprefix('W/"')
            return value in self.tokens[path]

        return any(
            all(passes(kind, value) == wanted for wanted, kind, value in tests) for tests in self.lists[path]
        )


class Guard:
    """Checks the conditions of one request. Call ``prepare`` first."""

    def __init__(self, conditions: Conditions) -> None:
        self._conditions = conditions
        self._states: dict[Path, State | None] = {}
        self._changed: dict[Path, tuple[Files, int, bytes]] = {}

    async def prepare(self, tree: Tree) -> None:
        """Find all files that the conditions name. Raises Refused(STALE) if they fail already."""
        wanted = self._conditions
        own, _ = await tree.locate(wanted.target)
        for path in {wanted.target, *wanted.lists}:
            files, inner = await tree.locate(path)
            try:
                if inner and files is own and path in (wanted.target, wanted.destination):
                    self._changed[path] = files, (await files.find_folder(inner[:-1])).ino, inner[-1]
                inode, tag = await tree.tagged(files, await files.find(inner), is_root=not path)
                self._states[path] = None if is_earlier_states(inode) else State(tag, inode.mtime_ns // 10**9)
            except Refused as error:
                if error.code not in (Code.NOT_FOUND, Code.NOT_DIR):
                    raise
                self._states[path] = None
        self._decide()

    def check(self) -> None:
        """The same as a part of the attempt that makes the change (see ``Runner.change``)."""
        for path, (files, folder, name) in self._changed.items():
            row = files.held(folder, name)
            self._states[path] = None if row is None else State(files.tag(row), row.mtime_ns // 10**9)
        self._decide()

    def _decide(self) -> None:
        if not self._conditions.hold(self._states):
            shown = text_of(self._conditions.target)
            raise Refused(Code.STALE, f"{shown} was changed meanwhile, or its lock has ended: load it again")
