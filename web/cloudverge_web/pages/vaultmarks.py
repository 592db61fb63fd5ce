"""Recognises vaults. The name is not enough: the page must not call an ordinary folder encrypted."""

from collections.abc import Sequence
from typing import Final

from cloudverge_client.api.files import Files, Path, unless_gone
from cloudverge_protocol.vaultlayout import CONFIG, ENCRYPTED, SUFFIX
from cloudverge_web.views import Row

_ENDING: Final = SUFFIX.encode()


async def _is_vault(files: Files, folder: int) -> bool:
    with unless_gone():
        encrypted = await files.fs.lookup(folder, ENCRYPTED.encode())
        return encrypted.is_dir and (await files.fs.lookup(encrypted.ino, CONFIG.encode())).is_file
    return False


async def vaults_among(files: Files, rows: Sequence[Row]) -> set[int]:
    """The inode numbers of the rows that are vaults."""
    named = (row.ino for row in rows if row.kind == "folder" and row.name.endswith(SUFFIX))
    return {ino for ino in named if await _is_vault(files, ino)}


async def is_in_vault(files: Files, path: Path) -> bool:
    """Whether this folder is a vault, or lies in one."""
    for depth, name in enumerate(path, 1):
        if name.endswith(_ENDING) and await _is_vault(files, (await files.find(path[:depth])).ino):
            return True
    return False
