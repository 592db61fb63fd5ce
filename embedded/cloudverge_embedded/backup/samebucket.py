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
        """The store and the bucket's name. All endpoints of AWS share their names. None: a folder."""
        host = urlsplit(self.endpoint).netloc.lower().removesuffix(":443")
        store = "" if host.endswith(".amazonaws.com") else host
        return (store, self.location.split("/")[2]) if self.location.startswith("s3://") else None


class _Config(msgspec.Struct):
    address: _Place


def backups_share_a_bucket(folder: Folder) -> bool:
    """By the files in the cluster's folder. One that is damaged is reported where it is needed."""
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
    """Let ``cv status`` know, after a bucket was added or removed; returns whether it is so."""
    is_same = backups_share_a_bucket(folder)

    async def tell() -> None:
        async with connected(read_dsn(folder, "owner")) as connection:
            await connection.execute(NOTE_SAME_BUCKET, is_same)

    with suppress(CloudVergeError, asyncpg.PostgresError):  # the next backup does it, too
        asyncio.run(tell())
    return is_same
