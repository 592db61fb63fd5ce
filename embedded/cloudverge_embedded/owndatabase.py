"""Refuses to start a cluster without the database that its contents belong to.

The servers refuse such a database, too. But by then an empty one would have been set up under this cluster's id, and
devices would have been signed out.
"""

import contextlib
import shlex
from typing import Final

import asyncpg
import msgspec

from cloudverge_embedded.backup.folders import backups_in, place_of
from cloudverge_embedded.binaries import major_of
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_protocol.databasekey import is_same_database
from cloudverge_protocol.errors import Code, Refused

_MEMBERSHIPS: Final = "chunkserver-*/membership.json"
_EXISTS: Final = "select to_regclass($1) is not null"


class _Membership(msgspec.Struct):
    meta_keys: dict[str, str]


def check_data_folder(folder: Folder) -> None:
    """Raise Refused if a cluster that has run before lacks its settings, or the data of its own PostgreSQL."""
    if not strictpath.exists(folder.cluster_file) and not any(strictpath.glob(folder.root, _MEMBERSHIPS)):
        return
    settings = Settings.load(folder)
    if settings is None:
        raise Refused(
            Code.INVALID,
            f"{folder.root} has data of a cluster, but {folder.settings_file.name} is missing: put it back (each "
            "backup has a copy), or run cv restore-backup. A new cluster needs an empty folder",
        )
    if not (
        settings.external_database
        or major_of(folder.postgres_data)
        or strictpath.exists(folder.postgres_restored)
    ):
        raise _refusal(
            folder, settings, f"the database of this cluster is missing from {folder.postgres_data}"
        )


async def check_database(folder: Folder, settings: Settings, connection: asyncpg.Connection) -> None:
    """Raise Refused if the database is another cluster's, or lacks the signing key that the chunkservers know."""
    if await connection.fetchval(_EXISTS, "public.cluster"):
        cluster = await connection.fetchval("select cluster from public.cluster")
        if cluster not in (None, settings.cluster):
            raise _refusal(
                folder, settings, f"the database belongs to cluster {cluster}, not {settings.cluster}"
            )
    known = set[str]()
    for path in strictpath.glob(folder.root, _MEMBERSHIPS):
        # The chunkserver reports a damaged file itself.
        with contextlib.suppress(OSError, msgspec.DecodeError):
            known.update(msgspec.json.decode(path.read_bytes(), type=_Membership).meta_keys)
    if not known:
        return
    if not await connection.fetchval(_EXISTS, "meta.signing_keys"):
        raise _refusal(
            folder, settings, "the database is empty, but this cluster has been used with another one"
        )
    rows = await connection.fetch("select kid from meta.signing_keys")
    if not is_same_database(known, [row["kid"] for row in rows]):
        raise _refusal(folder, settings, "the contents of this cluster were stored with another database")


def _refusal(folder: Folder, settings: Settings, fault: str) -> Refused:
    place = place_of(folder, settings)
    found = list(backups_in(place, settings.cluster))
    command = shlex.join(
        ["cv", "restore-backup", str(found[-1]) if found else "BACKUP", "--dir", str(folder.root)]
    )
    back = (
        "Set CLOUDVERGE_DSN to the right one"
        if settings.external_database
        else "Put the cluster's database back"
    )
    which = f"the newest backup in {place}" if found else f"a backup (there is none in {place})"
    return Refused(Code.INVALID, f"{fault}. {back}, or restore {which}: {command}")
