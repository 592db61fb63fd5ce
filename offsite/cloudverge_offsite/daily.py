"""The daily off-site backup, which the supervisor starts: ``python -m cloudverge_offsite.daily FOLDER``."""

import os
import sys
import time
from pathlib import Path

from cloudverge_cli.commands.terminal import clean
from cloudverge_embedded.backup.commands import existing_cluster
from cloudverge_offsite.backingup import back_up
from cloudverge_offsite.config import needed_config
from cloudverge_protocol.errors import CloudVergeError


def main(arguments: list[str]) -> None:
    """Make the backup, and write its result to the log."""
    os.nice(10)
    try:
        folder, settings = existing_cluster(Path(arguments[0]))
        outcome = back_up(folder, settings, needed_config(folder), yields=True)
        lines, trouble = [*outcome.faults, *outcome.lacking_files], outcome.trouble
        lines.append(trouble or f"the backup {outcome.head.name} is complete")
    except CloudVergeError as error:
        lines, trouble = [error.message], error.message
    for line in lines:
        print(time.strftime("%Y-%m-%d %H:%M:%S"), clean(line))
    sys.exit(bool(trouble))


if __name__ == "__main__":
    main(sys.argv[1:])
