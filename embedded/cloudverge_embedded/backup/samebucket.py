"""Tells whether the off-site backups are in a bucket that also has the only copy of contents."""

import asyncio
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import asyncpg
import msgspec

from cloudverge_embedded.backup.folders import OffsiteFiles
from cloudverge_embedded.backup.make import connected
from cloudverge_embedded.secretfiles import read_dsn
from cloudverge_embedded.settings import Settings
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import CloudVergeError

WARNING: Final = (
    "warning: the off-site backups are in the same bucket as the cluster's contents, so the loss of that bucket takes "
    "both. Choose another store for the backups with cv offsite set TARGET"
)
NOTE_SAME_BUCKET: Final = "update meta.offsite set is_same_bucket = $1"


class _Place(msgspec.Struct):
    location: str
    endpoint: str = ""

    @property
    def bucket(self) -> tuple[str, str] | None:
        """The service and the bucket's name, or None for a folder. All endpoints of AWS count as one service."""
        host = urlsplit(self.endpoint).netloc.lower().removesuffix(":443")
        store = "" if host.endswith(".amazonaws.com") else host
        return (store, self.location.split("/")[2]) if self.location.startswith("s3://") else None


class _Config(msgspec.Struct):
    address: _Place


def backups_share_a_bucket(folder: Folder) -> bool:
    """Whether the off-site target is in a bucket that also stores chunks, according to the cluster's folder.

    A damaged file of the target or a bucket gives False here. The code that needs that file reports the damage.
    """
    settings, config = Settings.load(folder), read_optional(OffsiteFiles(folder).config)
    if settings is None or config is None:
        return False
    files = filter(None, (read_optional(folder.bucket_file(name)) for name in settings.gateways.values()))
    try:
        return jsontext.decode(config, _Config).address.bucket in {
            jsontext.decode(each, _Place).bucket for each in files
        }
    except msgspec.DecodeError:
        return False


def note_same_bucket(folder: Folder) -> bool:
    """Store ``backups_share_a_bucket`` for ``cv status``, and return it. Call this when buckets have changed."""
    is_same = backups_share_a_bucket(folder)

    async def tell() -> None:
        async with connected(read_dsn(folder, "owner")) as connection:
            await connection.execute(NOTE_SAME_BUCKET, is_same)

    with suppress(CloudVergeError, asyncpg.PostgresError):  # the next off-site backup stores it, too
        asyncio.run(tell())
    return is_same
