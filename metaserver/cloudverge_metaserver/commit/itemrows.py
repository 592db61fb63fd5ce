"""The stored form of items and departures, for ``load`` and ``write``.

Items are columns of names, and departures are columns of the oplog. So a save writes no further row.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from cloudverge_metaserver.commit.items import DEPARTURES_MAX, Departure
from cloudverge_protocol.keys import Name

# SQL about the name ``k`` in the space $1. With "+ 0", PostgreSQL cannot read the whole oplog by its primary key.
_NEWEST_FIRST: Final = (
    "from meta.oplog where space + 0 = $1 and vacated = int8send(k.parent) || k.name order by seq desc"
)
DEPARTURES: Final = f"array(select departure {_NEWEST_FIRST} limit {DEPARTURES_MAX})"
VACATED_NS: Final = f"(select vacated_ns {_NEWEST_FIRST} limit 1)"

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Departure).decode


def departures_in(packed: Iterable[bytes]) -> tuple[Departure, ...]:
    """The result of ``DEPARTURES``."""
    return tuple(map(_decode, packed))


def columns_of(place: Name, departure: Departure) -> tuple[bytes, int, bytes]:
    """The columns vacated, vacated_ns and departure of the oplog."""
    return place[0].to_bytes(8, "big") + place[1], departure.at_ns, _encode(departure)
