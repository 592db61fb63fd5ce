"""Unambiguous names and times for snapshots (*moments*) and versions. Pure, but for the time zone.

A *state* is a version of a file or folder. Lists of versions show the time at which a state began, rounded *up*. A user
who asks for the listed time then gets this state, and not the one before it.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cloudverge_protocol.messages import Moment

_FORMAT: Final = "%Y-%m-%d_%H-%M-%S"
_SPARE: Final = b"_"


def micros(at_s: float) -> int:
    """A time in whole microseconds. Times are compared in this form, because floats have rounding errors."""
    return round(at_s * 1e6)


def roundings(at_s: float) -> list[int]:
    """A time rounded up to a second, to a millisecond and to a microsecond, each given in microseconds."""
    return [-(-micros(at_s) // unit) * unit for unit in (1_000_000, 1_000, 1)]


def is_listed(asked_s: float, at_s: float) -> bool:
    """Whether the time that a user asks for, ``asked_s``, is ``at_s`` in one of the roundings that lists show."""
    return micros(asked_s) in roundings(at_s)


def just_before(ended_s: float) -> float:
    """The last whole millisecond before a state ended. Lists show it as the time of a deletion."""
    return (micros(ended_s) - 1) // 1_000 / 1e3


def distinct(times: Sequence[float]) -> list[float]:
    """Adjust the times of states, given newest first, so that they strictly fall even if a clock was set back."""
    found: list[float] = []
    for at_s in reversed(times):
        found.append(max(micros(at_s), micros(found[-1]) + 1 if found else 0) / 1e6)
    return found[::-1]


def exact_time(at_s: float) -> str:
    """A time in UTC with microseconds, which means the same in all time zones."""
    return f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"


def is_repeated(at_s: float) -> bool:
    """Whether local clocks show this time twice, as at the end of daylight saving time."""
    local = datetime.fromtimestamp(at_s)
    return local.replace(fold=0).timestamp() != local.replace(fold=1).timestamp()


def short_name(at_s: float) -> bytes:
    """The local time as a folder name.

    When summer time ends, one hour occurs twice. Names in its second occurrence end with the offset from UTC.
    """
    local = datetime.fromtimestamp(at_s)
    return (f"{local.astimezone():{_FORMAT}%z}" if local.fold else f"{local:{_FORMAT}}").encode()


def _long_name(moment: Moment) -> bytes:
    return b"%s.%06d" % (short_name(moment.at_s), micros(moment.at_s) % 1_000_000)


def names_of(moments: Sequence[Moment], space: Sequence[Moment]) -> dict[bytes, Moment]:
    """The names that a folder ``.snapshots`` shows for its ``moments``.

    ``space`` has all moments of the space, so that a name means the same moment in each folder. Of several moments in
    one second, the first has the short name, so that later ones do not change what that name means.
    """
    first = {int(each.at_s): each.seq for each in reversed(space)}
    taken = {each.snapshot for each in space}
    found = {each.snapshot: each for each in moments if each.snapshot}
    for moment in moments:
        if not moment.snapshot:
            name = short_name(moment.at_s)
            if name in found or name in taken or first.get(int(moment.at_s)) != moment.seq:
                name = _long_name(moment)
            while name in found or name in taken:
                name += _SPARE
            found[name] = moment
    return found


def moment_called(name: bytes, space: Sequence[Moment]) -> Moment | None:
    """The moment whose time ``name`` gives in a form of ``names_of``, even if it is listed under another name."""
    for moment in space:
        short = short_name(moment.at_s)
        if name.startswith(short) and name.rstrip(_SPARE) in (short, _long_name(moment)):
            return moment
    return None
