"""The stored form of items and departures, for ``load`` and ``write``.

An item is stored in the row of its name (``meta.dentries``), and a departure in the oplog's row of its operation. So
neither needs a row of its own. A name that an item has left is *vacated*.
"""

from typing import Final

import msgspec

from cloudverge_metaserver.commit.items import DEPARTURES_MAX, Items
from cloudverge_metaserver.database.departures import vacated_key

# SQL for the departures from the name ``k`` in the space $1. The "+ 0" keeps PostgreSQL from using the primary key,
# with which it would read the whole oplog of the space.
_NEWEST_FIRST: Final = (
    "from meta.oplog where space + 0 = $1 and {} = int8send(k.parent) || k.name order by seq desc"
)
_FIRST: Final = _NEWEST_FIRST.format("vacated")
_SECOND: Final = _NEWEST_FIRST.format("second_departure is not null and vacated_by_others[1]")
DEPARTURES: Final = f"""array(select departure from (
    (select seq, departure {_FIRST} limit {DEPARTURES_MAX})
    union all (select seq, second_departure {_SECOND} limit {DEPARTURES_MAX})
) found order by seq desc limit {DEPARTURES_MAX})"""  # noqa: S608  # our own texts
# SQL for the time of the last departure from the name ``k``, which tells whether a new file there may continue a save.
# A rename vacates both of its names if it exchanges two established files, or replaces a file by a restored copy of
# another item. Its ``second_departure`` is ignored here, because no save continues such a rename (see ``items``).
VACATED_NS: Final = f"(select vacated_ns {_FIRST} limit 1)"

_encode: Final = msgspec.msgpack.Encoder().encode


def columns_of(
    items: Items, seq: int
) -> tuple[bytes | None, int | None, bytes | None, bytes | None, str | None]:
    """The values that record the departures of the operation ``seq`` in its row of the oplog.

    They are for the columns vacated, vacated_ns, departure, second_departure and vacated_by_others. The last column is
    an array, but its value is returned as text, such as ``{"a","b"}``. The rows of a batch are inserted together with
    ``unnest``, which would flatten an array of arrays instead of giving one array to each row.
    """
    keys = [f'"\\\\x{vacated_key(*place).hex()}"' for place in items.vacated_by_others.get(seq, ())]
    others = "{" + ",".join(keys) + "}" if keys else None
    if seq not in items.vacated:
        return None, None, None, None, others
    (place, departure), second = items.vacated[seq], items.second_departures.get(seq)
    return (
        vacated_key(*place),
        departure.at_ns,
        _encode(departure),
        _encode(second) if second else None,
        others,
    )
