"""Moves the database of a stopped cluster to a newer major version of PostgreSQL, through a dump.

No server runs meanwhile, so nothing is lost and the database history goes on: clients notice only a pause.
``pg_upgrade`` would be faster, but it cannot turn data checksums on.
"""

import asyncio
from pathlib import Path
from typing import Final

from cloudverge_embedded.backup.make import connected, run_client
from cloudverge_embedded.backup.restore import only_postgres, replace_data, settled
from cloudverge_embedded.binaries import Binaries
from cloudverge_embedded.settings import Wish
from cloudverge_host.clusterfolder import Folder

# Identifies one physical database, as in ``cloudverge_wire.clusterid``. The servers take a database whose stored value
# differs for a restored one, so ``_MOVE`` updates that value in the copy.
_PLACE: Final = "(select system_identifier || '/' || '{0}.histories'::regclass::oid from pg_control_system())"
_HERE: Final = f"select max(number) from {{0}}.histories where place = {_PLACE}"  # noqa: S608
_MOVE: Final = f"update {{0}}.histories set place = {_PLACE} where number = {{1}};"  # noqa: S608


def move_database(folder: Folder, old: Binaries, new: Binaries) -> Path | None:
    """Replace the data folder; returns where the old one is."""
    settings, dump = settled(folder, Wish()), folder.run / "upgrade.dump"
    try:
        with only_postgres(folder, settings, old) as dsn:
            moves = asyncio.run(_moves(dsn))
            run_client(new, "pg_dump", ("--format=custom", "--compress=1"), dsn, dump, yields=False)
        return replace_data(folder, settings, dump, new, moves)
    finally:
        dump.unlink(missing_ok=True)


async def _moves(dsn: str) -> str:
    """The SQL to run in the copy, so that the servers continue the database history instead of beginning a new one."""
    moves = ""
    async with connected(dsn) as connection:
        for schema in ("auth", "meta"):
            if await connection.fetchval("select to_regclass($1) is not null", f"{schema}.histories"):
                moves += _MOVE.format(schema, await connection.fetchval(_HERE.format(schema)) or 0)
    return moves
