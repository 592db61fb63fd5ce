"""Decides whether the servers are away. Only this module decides it.

A mount that gives up too early stops sharing its changes. One that gives up too late lets programs hang. The states:

- *online*: the metaserver answers.
- *away, failing over*: the metaserver does not answer, but another server may. Other devices may go on working with a
  standby and take file locks there, so programs wait for their locks (invariant I31). Being away begins with this
  state.
- *away, isolated*: ``outage`` has found that no server of the cluster answers. The device grants locks itself.

The servers count as away for two reasons. *Silence*: for ``AWAY_AFTER_S``, no attempt has reached the metaserver. *An
expired session*: the metaserver can be reached, but could not renew the session's lease in time. A single lost packet
is no reason, because TCP repeats it much earlier. A silent chunkserver is no reason, because others have the same data.

The first answer of the metaserver makes the mount online again. The session tries to get an answer about once a second.
Meanwhile, all other requests fail at once, and ``limited`` ends waits that began earlier.

Example: Ann's laptop loses its Wi-Fi. After four seconds the servers are away. No other server answers either, so the
laptop is isolated, and her editor gets its lock on report.odt.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import structlog
import trio

from cloudverge_client.waiting import Signal
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable

AWAY_AFTER_S: Final = 4.0
GRACE_S: Final = 0.8  # reads from chunkservers get this much more time, because these may still answer
UNTIL_A_PERSON_ACTS: Final = (Code.OLDER_STATE, Code.VERSION)

_log = structlog.get_logger()


class Silence:
    """Measures the time without an answer. Pure: times are passed in."""

    def __init__(self) -> None:
        self._answered_at = float("-inf")
        self._began_at = float("inf")

    def answered(self, now: float) -> None:
        """End the silence, because the metaserver has answered."""
        self._answered_at, self._began_at = now, float("inf")

    def failed(self, asked_at: float, now: float) -> float:
        """Note that an attempt that began at ``asked_at`` has failed. Returns the length of the silence in seconds.

        Requests overtake each other, so this attempt can be older than the last answer, or than an earlier failure.
        """
        self._began_at = min(self._began_at, max(asked_at, self._answered_at))
        return now - self._began_at


class Contact:
    """The state of the servers. ``on_change`` callbacks get True when the servers go away, else False."""

    def __init__(self, clock: Callable[[], float] = trio.current_time) -> None:
        self._clock = clock
        self._silence = Silence()
        self._limits: dict[trio.CancelScope, float] = {}
        self._listeners: list[Callable[[bool], None]] = []
        self.is_away = False
        self.is_failing_over = False
        # True if the module ``outage`` probes the other servers. Without these probes, a mount is isolated as soon as
        # the servers are away.
        self.is_probed = False
        self.changed = Signal()
        self.away_since = 0.0  # in seconds since the epoch, for the user
        self.shortage = ""  # for the user: why a change was refused while the servers are away, or ""
        self.reason = ""
        # True if the servers refuse this device until a person upgrades one side, or decides about a rollback.
        self.needs_operator = False

    def on_change(self, listener: Callable[[bool], None]) -> None:
        """Call ``listener`` whenever the servers go away or return."""
        self._listeners.append(listener)

    # --- observations ------------------------------------------------------------------------------------

    def answered(self) -> None:
        """Note that the metaserver has answered a request, even with an error."""
        self._silence.answered(self._clock())
        if self.is_away:
            _log.warning("the servers are back")
            self._set(is_away=False)

    def failed(self, asked_at: float, error: CloudVergeError) -> None:
        """Note that a request or a connection, begun at ``asked_at``, did not reach the metaserver."""
        if self._silence.failed(asked_at, self._clock()) >= AWAY_AFTER_S:
            self._lose(error)

    def lapsed(self, error: CloudVergeError) -> None:
        """Count the servers as away, because the metaserver could not renew the session's lease in time."""
        self._lose(error)

    def probed(self, has_answer: bool) -> None:
        """Note whether any other server of the cluster has answered the probes of ``outage``."""
        self.is_failing_over = self.is_away and has_answer
        self.changed.notify()

    @property
    def is_isolated(self) -> bool:
        """Whether no server of the cluster answers."""
        return self.is_away and not self.is_failing_over

    def _lose(self, error: CloudVergeError) -> None:
        self.reason, self.needs_operator = error.message, error.code in UNTIL_A_PERSON_ACTS
        if not self.is_away:
            _log.warning("the servers are away", reason=error.message)
            self.away_since = time.time()
            self._set(is_away=True)

    def _set(self, *, is_away: bool) -> None:
        self.is_away, self.shortage = is_away, ""
        self.is_failing_over = is_away and self.is_probed
        for scope, grace_s in self._limits.items():
            scope.deadline = trio.current_time() + grace_s if is_away else float("inf")
        for listener in self._listeners:
            listener(is_away)
        self.changed.notify()

    # --- consequences ------------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise Unavailable if the servers are away."""
        if self.is_away:
            raise self.error()

    def error(self) -> Unavailable:
        """The error for a request that needs the servers."""
        return Unavailable(Code.UNREACHABLE, f"the servers are away: {self.reason}")

    def out_of(self, what: str, code: Code = Code.NO_SPACE) -> NoRoom:
        """The error for a change that this device cannot store until the servers are back."""
        self.shortage = f"this device cannot keep more {what} until the servers are back"
        return NoRoom(code, self.shortage)

    @contextmanager
    def limited(self, grace_s: float = GRACE_S) -> Iterator[trio.CancelScope]:
        """Cancel the block ``grace_s`` after the servers go away, or after now if they are away already."""
        with trio.CancelScope() as scope:
            if self.is_away:
                scope.deadline = trio.current_time() + grace_s
            self._limits[scope] = grace_s
            try:
                yield scope
            finally:
                del self._limits[scope]
