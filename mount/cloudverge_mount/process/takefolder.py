"""Reserves a cache folder for a new mount process."""

from pathlib import Path
from typing import Final

import trio

from cloudverge_client.space.cachefolder import CacheFolder, Home
from cloudverge_client.space.copiedfolder import settle
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.migration import migrate_all, separate_blocks
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts, with_shares
from cloudverge_mount.process.statefolders import choose, is_used, state_folder_of
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused

FOLDER_WAIT_S: Final = 15.0  # for a mount that is just ending
RETRY_S: Final = 0.25


async def take_folder_of(home: Home, given: Path | None, *, owned: bool) -> CacheFolder:
    """Reserve the cache folder for the mount that ``home`` describes, and migrate the folders of earlier versions.

    ``given`` is the value of --cache-dir.
    """
    if given is not None and is_used(given):
        folder = await take_folder(given)  # lock it first, so that ``migrate_all`` does not move it
        await trio.to_thread.run_sync(migrate_all)
    else:
        await trio.to_thread.run_sync(migrate_all)
        path = (
            choose(home, with_shares(all_mounts()), owned=owned) if given is None else state_folder_of(given)
        )
        folder = await take_folder(path)
        if path != given:
            folder.blocks = separate_blocks(path)
    try:
        folder.belong_to(home)
        settle(folder.path)
    except BaseException:
        folder.unlock()
        raise
    return folder


async def take_folder(path: Path) -> CacheFolder:
    """Reserve the cache folder for this process. Waits for a mount that is just ending."""
    folder = CacheFolder(path)
    give_up_at = trio.current_time() + FOLDER_WAIT_S
    while not folder.lock():
        users = (each for each in with_shares(all_mounts()) if not each.is_idle)
        holder = next((each for each in users if each.cache_dir == str(path)), None)
        ending = holder is None or await trio.to_thread.run_sync(_is_ending, holder)
        if not ending or trio.current_time() > give_up_at:
            where = f" at {holder.mountpoint}" if holder else ""
            advice = "give this one another with --cache-dir"
            raise Denied(
                Code.SPACE_IN_USE, f"the cache folder {path} is in use by another mount{where}: {advice}"
            )
        await trio.sleep(RETRY_S)
    return folder


def _is_ending(holder: MountRecord) -> bool:
    """Ask a mount to end if it may, and return whether it is about to end.

    It may if it is a share without open files, or if it is no longer in this mount table.
    """
    try:
        return any(answer.get("done") for answer in ask(holder, "end"))
    except Refused:
        return False
    except CloudVergeError:
        return True
