"""Closes vaults for ``cv vault close`` and ``cvumount``, and names the programs that prevent it."""

import os
import time
from contextlib import suppress
from pathlib import Path

from cloudverge_cli.commands.cvumount import PAUSE_S, TRIES
from cloudverge_cli.commands.occupants import occupants
from cloudverge_mount.process import openvaults
from cloudverge_protocol.errors import Code, Refused


def close_vault(record: openvaults.VaultRecord, *, force: bool) -> None:
    """Close a vault.

    It tries several times, because a program may use the vault only briefly. Raises CloudVergeError.
    """
    with suppress(OSError):
        if Path.cwd().is_relative_to(record.folder):
            os.chdir("/")  # or this process would keep the vault busy
    for _ in range(TRIES):
        try:
            return openvaults.close(record, force=force)
        except Refused as error:
            if error.code != Code.BUSY:
                raise
        time.sleep(PAUSE_S)
    held = occupants(Path(record.folder)) or "a program has a file open"
    raise Refused(
        Code.BUSY,
        f"the vault at {record.folder} is in use: {held}. Close what uses it and try again, or use --force",
    )


def close_vaults_in(mountpoint: Path, *, force: bool) -> None:
    """Close the vaults that need this mount. With ``force``, a vault that hangs does not prevent the unmount."""
    if force:
        openvaults.close_at_shutdown(mountpoint)
        return
    for record in openvaults.vaults_in(mountpoint):
        close_vault(record, force=False)
