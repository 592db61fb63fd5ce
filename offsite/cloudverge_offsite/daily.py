"""The daily off-site backup, which the supervisor starts: ``python -m cloudverge_offsite.daily FOLDER``."""

import asyncio
import os
import sys
import time
from contextlib import suppress
from pathlib import Path

from cloudverge_cli.commands.terminal import clean
from cloudverge_embedded.backup.commands import existing_cluster
from cloudverge_host.clusterfolder import Folder
from cloudverge_offsite.backingup import back_up
from cloudverge_offsite.config import needed_config
from cloudverge_offsite.record import opened
from cloudverge_protocol.errors import CloudVergeError, file_error


def main(arguments: list[str]) -> None:
    """Make the backup, and write its result to the log."""
    os.nice(10)
    try:
        folder, settings = existing_cluster(Path(arguments[0]))
        outcome = back_up(folder, settings, needed_config(folder), yields=True)
        lines, trouble = [*outcome.faults, *outcome.lacking_files, *outcome.warnings], outcome.trouble
        lines.append(trouble or f"the backup {outcome.head.name} is complete")
    except (CloudVergeError, OSError) as error:
        trouble = (error if isinstance(error, CloudVergeError) else file_error(error)).message
        lines = [trouble]
        with suppress(CloudVergeError, OSError):  # the database is away, or another run has the lock
            asyncio.run(_record(Folder(Path(arguments[0])), trouble))
    for line in lines:
        print(time.strftime("%Y-%m-%d %H:%M:%S"), clean(line))
    sys.exit(bool(trouble))


async def _record(folder: Folder, trouble: str) -> None:
    """Record a failure for ``cv status``.

    A run normally does that itself, but not if it fails before it begins, for example because its key is missing.
    """
    async with opened(folder) as record:
        await record.found_damage(trouble)


if __name__ == "__main__":
    main(sys.argv[1:])
