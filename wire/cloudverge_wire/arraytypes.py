"""Tells asyncpg the types of the arrays that our statements use.

asyncpg would look each of them up in PostgreSQL's catalog, on each connection. That query costs more than all the rest
of a new connection, and a user's request waits for it. The OIDs of built-in types are the same in all versions of
PostgreSQL. A type that is missing here still works, after the lookup.
"""

from typing import Final

import asyncpg

# The name of the element type: its OID, and that of its array.
ARRAY_TYPES: Final = {
    "bool": (16, 1000),
    "bytea": (17, 1001),
    "int2": (21, 1005),
    "int4": (23, 1007),
    "int8": (20, 1016),
    "float8": (701, 1022),
    "record": (2249, 2287),
}


def register_array_types(connection: asyncpg.Connection) -> None:
    """Give a new connection the rows that asyncpg's lookup would return. It sends no request."""
    connection.get_settings().register_data_types(
        {
            "oid": array,
            "ns": "pg_catalog",
            "name": f"_{name}",
            "elemtype": element,
            "elemtype_name": name,
            "elemdelim": b",",
            "basetype": None,
            "range_subtype": None,
            "attrtypoids": None,
        }
        for name, (element, array) in ARRAY_TYPES.items()
    )
