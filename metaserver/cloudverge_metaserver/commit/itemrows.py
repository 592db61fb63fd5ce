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
# The time of the last departure. A rename that vacates two names stores a second departure. That does not count here,
# because no new file takes over its item as part of a save.
VACATED_NS: Final = f"(select vacated_ns {_FIRST} limit 1)"

_encode: Final = msgspec.msgpack.Encoder().encode


def columns_of(
    items: Items, seq: int
) -> tuple[bytes | None, int | None, bytes | None, bytes | None, str | None]:
    """The columns vacated, vacated_ns, departure, second_departure and vacated_by_others of the oplog.

    The last column is returned as the text of an array, because ``unnest`` cannot take one array for each row.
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
