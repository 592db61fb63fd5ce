"""All child processes of one cluster. Each tick checks them and starts those that are due.

This module runs any list of specs and knows nothing about clusters. The caller passes the time.
"""

import time
from collections.abc import Sequence

from cloudverge_embedded.child import Child
from cloudverge_embedded.plan import ChildSpec
from cloudverge_embedded.restarts import Phase, to_start
from cloudverge_embedded.settings import Restart

_POLL_S = 0.02
_HELD_MAX = 8  # more would only delay those that they wait for


class Fleet:
    """The children, in the order of the plan."""

    def __init__(self) -> None:
        self.children: dict[str, Child] = {}
        self.restart = Restart.ALWAYS
        self._leaving: list[Child] = []  # no longer in the plan, but still running
        self._retried: set[str] | None = None  # for the current request; None: there is none

    def follow(self, specs: Sequence[ChildSpec], restart: Restart) -> None:
        """Use a new plan. Processes continue, except those whose command has changed: they start again.

        Those that it does not name end.
        """
        self.restart = restart
        for name in self.children.keys() - {spec.name for spec in specs}:
            self._leaving.append(self.children.pop(name))
            self._leaving[-1].requested = False
            self._leaving[-1].end(time.monotonic())
        for spec in specs:
            if spec.name in self.children:
                self.children[spec.name].follow(spec, time.monotonic())
            else:
                self.children[spec.name] = Child(spec)

    def request(self) -> None:
        """The user wants all children to run. This holds until all are ready, or until ``give_up``."""
        self._retried = set()
        for child in self.children.values():
            if child.is_dying:
                child.end(time.monotonic())
            child.request()

    def tick(self, now_s: float) -> None:
        """Check all children, and start those that are due."""
        for child in (*self.children.values(), *self._leaving):
            child.poll(now_s)
        self._leaving = [child for child in self._leaving if child.pid]
        self._follow_request()
        standings = [child.standing for child in self._able]
        for name in to_start(standings, self.restart, now_s):
            self.children[name].start(now_s)
        self._hold_waiting()

    def _follow_request(self) -> None:
        """A child that ends during a request gets one more start, and is then a trouble. So each request ends."""
        if self._retried is None or self.is_ready:
            self._retried = None
            return
        for name, child in self.children.items():
            if child.phase is not Phase.DOWN or child.requested:
                continue
            if name in self._retried:
                child.requested = True  # unlike ``request``, this keeps its trouble
            else:
                self._retried.add(name)
                child.request()

    def _hold_waiting(self) -> None:
        """Requested children that wait for others load meanwhile."""
        waiting = [child for child in self._able if child.requested and child.phase is Phase.DOWN]
        early = [child for child in waiting if child.spec.loads_early and not child.trouble][:_HELD_MAX]
        for child in self.children.values():
            if child in early:
                child.hold()
            else:
                child.drop_held()

    @property
    def _able(self) -> list[Child]:
        """The children that can run. A missing disk must not keep the other copies from being used."""
        return [child for child in self.children.values() if not child.waits_for_disk]

    @property
    def is_ready(self) -> bool:
        """Whether every child that can run is ready."""
        return not self._leaving and all(child.is_ready for child in self._able)

    @property
    def is_starting(self) -> bool:
        """Whether a child has been started but is not ready yet."""
        return any(child.phase is Phase.STARTING for child in self.children.values())

    @property
    def troubles(self) -> list[str]:
        """Why requested children are not running."""
        awaited = (*self._able, *self._leaving)
        return [child.trouble for child in awaited if child.requested and child.trouble]

    def give_up(self) -> None:
        """The request has failed: children that are down stay down, unless the restart rule says otherwise."""
        self._retried = None
        for child in self._able:
            child.requested = False

    def stop(self, grace_s: float) -> None:
        """Stop all children: first those on which no others depend."""
        for child in self.children.values():
            child.drop_held()
        first = [child for child in self.children.values() if child.spec.stops_first]
        _stop_group([*first, *self._leaving], grace_s)
        depths = {name: self._depth(name) for name in self.children}
        for depth in sorted(set(depths.values()), reverse=True):
            _stop_group([self.children[name] for name in depths if depths[name] == depth], grace_s)

    def _depth(self, name: str) -> int:
        """The length of the longest chain of dependencies below a child."""
        needs = self.children[name].spec.needs
        return 1 + max((self._depth(need) for need in needs), default=0)


def _stop_group(group: Sequence[Child], grace_s: float) -> None:
    for child in group:
        child.signal_stop()
    deadline = time.monotonic() + grace_s
    while any(child.pid for child in group) and time.monotonic() < deadline:
        time.sleep(_POLL_S)
        for child in group:
            child.poll(time.monotonic())
    for child in group:
        child.kill()
