"""Warns of metadata backups in a mount. They are not refused, because the mount may belong to another cluster."""

from contextlib import suppress
from pathlib import Path

import typer

from cloudverge_embedded.disks import is_our_mount


def warn_if_in_mount(place: Path) -> None:
    """Print a warning if ``place`` is in a CloudVerge mount. It need not exist yet."""
    if _is_in_mount(place):
        typer.echo(
            f"warning: {place} is in a CloudVerge mount. If that belongs to this cluster, a backup there is lost "
            "together with the database. Also, all users of that folder can read the cluster's keys in it. "
            "Keep backups on another disk, and remove those in the mount with rm and cv purge",
            err=True,
        )


def _is_in_mount(place: Path) -> bool:
    for path in (place, *place.parents):
        with suppress(OSError):
            return is_our_mount(path)
    return False
