"""The stored form of items and departures, for ``load`` and ``write``.

Items are columns of names, and departures are columns of the oplog. So a save writes no further row.
"""

from typing import Final

import msgspec

from cloudverge_metaserver.commit.items import DEPARTURES_MAX, Items
from cloudverge_metaserver.database.departures import vacated_key

# SQL about the name ``k`` in the space $1. With "+ 0", PostgreSQL cannot read the whole oplog by its primary key.
_NEWEST_FIRST: Final = (
    "from meta.oplog where space + 0 = $1 and vacated = int8send(k.parent) || k.name order by seq desc"
)
DEPARTURES: Final = f"array(select departure {_NEWEST_FIRST} limit {DEPARTURES_MAX})"
VACATED_NS: Final = f"(select vacated_ns {_NEWEST_FIRST} limit 1)"

_encode: Final = msgspec.msgpack.Encoder().encode


def columns_of(items: Items, seq: int) -> tuple[bytes | None, int | None, bytes | None, str | None]:
    """The columns vacated, vacated_ns, departure and vacated_by_others of the oplog.

    The last one is the text of an array, because ``unnest`` cannot take one array for each row.
    """
    keys = [f'"\\\\x{vacated_key(*place).hex()}"' for place in items.vacated_by_others.get(seq, ())]
    others = "{" + ",".join(keys) + "}" if keys else None
    if seq not in items.vacated:
        return None, None, None, others
    place, departure = items.vacated[seq]
    return vacated_key(*place), departure.at_ns, _encode(departure), others
