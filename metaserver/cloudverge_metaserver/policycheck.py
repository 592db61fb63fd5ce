"""Counts what a new retention policy of the cluster would delete. ``cv up --retention`` runs it before the change.

``python -m cloudverge_metaserver.policycheck DSN_FILE OLD NEW`` prints the number of states, and that of files and
folders in the trash. It changes nothing.
"""

import argparse
import asyncio
import sys
from pathlib import Path

import asyncpg

from cloudverge_metaserver.database.keptstates import Losses, cluster_losses, cluster_time_s
from cloudverge_wire.dsn import for_asyncpg


async def _count(dsn: str, old: str, new: str) -> Losses:
    connection = await asyncpg.connect(for_asyncpg(dsn), server_settings={"search_path": "meta, pg_catalog"})
    try:
        return await cluster_losses(connection, old, new, await cluster_time_s(connection))
    finally:
        await connection.close()


def main() -> None:
    """Print the two numbers."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("dsn_file", "old", "new"):
        parser.add_argument(name)
    given = parser.parse_args()
    try:
        lost = asyncio.run(_count(Path(given.dsn_file).read_text().strip(), given.old, given.new))
    except (OSError, ValueError, asyncpg.PostgresError) as error:
        sys.exit(str(error))
    sys.stdout.write(f"{lost.states} {lost.trash}\n")


if __name__ == "__main__":
    main()
