"""What ``cv up --retention`` needs from the database before it changes the policy of the cluster.

``python -m cloudverge_metaserver.policycheck DSN_FILE OLD`` prints the retention that is in force if ``--retention`` is
``OLD``, and the default retention. With ``OLD NEW``, it prints how many automatic snapshots, and how many entries of
the trash, a change from ``OLD`` to ``NEW`` would delete. Only ``--overrule NEW`` writes to the database: it overrules
the time that an administrator has set for the trash.
"""

import argparse
import asyncio
import sys
from pathlib import Path

import asyncpg

from cloudverge_metaserver.database.clusterpolicy import cluster_policy, default_policy, overrule_choice
from cloudverge_metaserver.database.keptstates import cluster_losses, cluster_time_s
from cloudverge_wire.dsn import for_asyncpg


async def _answer(dsn: str, old: str, new: str, overrule: str) -> str:
    connection = await asyncpg.connect(for_asyncpg(dsn), server_settings={"search_path": "meta, pg_catalog"})
    try:
        if new:
            lost = await cluster_losses(connection, old, new, await cluster_time_s(connection))
            return f"{lost.states} {lost.trash}"
        if overrule:
            await overrule_choice(connection, overrule)
        default = await default_policy(connection)
        return f"{await cluster_policy(connection, old or default)} {default}"
    finally:
        await connection.close()


def main() -> None:
    """Print the answer."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dsn_file")
    for name in ("old", "new", "--overrule"):
        parser.add_argument(name, nargs="?", default="")
    given = parser.parse_args()
    try:
        dsn = Path(given.dsn_file).read_text().strip()
        answer = asyncio.run(_answer(dsn, given.old, given.new, given.overrule))
    except (OSError, ValueError, asyncpg.PostgresError) as error:
        sys.exit(str(error))
    sys.stdout.write(f"{answer}\n")


if __name__ == "__main__":
    main()
