"""Puts the database of a backup in the place of the cluster's own, while the cluster is stopped.

The cluster's own PostgreSQL gets a new data folder. The old one stays beside it, so a restore can be undone. An
interrupted restore changes nothing, or the next ``cv up`` finishes it. In a new folder, ``cv up`` waits for the end of
the restore. An external database must be empty. CLOUDVERGE_DSN moves the cluster to it, after it has all data.

The servers notice the restore when they start, and begin a new database history (``cloudverge_wire.clusterid``).
"""

import asyncio
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import asyncpg
from msgspec.structs import replace

from cloudverge_embedded.backup.dumps import check_dump, reader_of
from cloudverge_embedded.backup.folders import DUMP, load_info, restore_files
from cloudverge_embedded.backup.make import connected, run_client, server_major
from cloudverge_embedded.backup.olderserver import needs_psql, restore_through_psql
from cloudverge_embedded.binaries import Binaries, installed, major_of, oldest_first, remember
from cloudverge_embedded.children import Fleet
from cloudverge_embedded.database import create_schemas, prepare_server
from cloudverge_embedded.launcher import settle_folder
from cloudverge_embedded.plan import POSTGRES
from cloudverge_embedded.postgres import create_data_folder, evict_leftovers, postgres_spec
from cloudverge_embedded.postgresuser import postgres_account
from cloudverge_embedded.secretfiles import external_dsn, load_passwords, read_dsn
from cloudverge_embedded.settings import WEB, Restart, Settings, Wish
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import write_atomically
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.retention import retention_of

_POLL_S: Final = 0.05
_STOP_GRACE_S: Final = 60.0
_OPTIONS: Final = ("--exit-on-error", "--jobs=2")
# The dump was made while its backup was running, so it has that backup's row as unfinished, with a short backup hold.
# This completes the row. It must work with the schema of any release.
_FINISH_OWN_ROW: Final = """
    update meta.backups set keeps_until = taken_at + $2::float8 * interval '24 hours',
        finished_at = greatest(taken_at, (select max(created_at) from meta.chunks)) + interval '1 us'
    where name = (
        select name from meta.backups where finished_at is null and not automatic
        order by name = $1 desc, taken_at desc limit 1
    )
"""
# The metaserver stores the rules of ``cv up --retention`` at its start, if they have changed since the backup. A
# shorter time for the trash, which was chosen on the page before that change, would win over them.
_END_OLD_CHOICE: Final = """
    update meta.cluster_trash c set chosen_hours = null
    where chosen_hours < $2 and to_jsonb(c) ->> 'start_option' is distinct from $1
"""


def check_backup(folder: Folder, backup: Path) -> None:
    """Raise Refused if the folder contains another cluster than the backup, or if an external database is in use.

    Also raise if the backup is damaged, or if no PostgreSQL here can read it.
    """
    info, settings = load_info(backup), Settings.load(folder)
    if settings is not None and settings.cluster != info.cluster:
        raise Refused(
            Code.WRONG_CLUSTER,
            f"this is a backup of another cluster than the one in {folder.root}. To replace that cluster, stop it "
            "with cv down, rename its folder, and restore again. To keep it there, choose an empty folder with --dir",
        )
    is_external = settings is not None and settings.external_database
    if dsn := external_dsn() or (read_dsn(folder, "owner") if is_external else ""):
        _check_empty(dsn)
    for path in strictpath.descendants(backup):
        is_needed = path.suffix != ".lock" and not path.name.startswith(".") and strictpath.is_file(path)
        is_needed = is_needed and not path.is_relative_to(backup / WEB)
        if (
            is_needed
            and not path.stat().st_size
            and not strictpath.exists(folder.root / path.relative_to(backup))
        ):
            raise Refused(Code.INVALID, f"{path} is damaged, it is empty: restore another backup")
    if settings is None and Settings.load(Folder(backup)) is None:
        raise Refused(Code.INVALID, f"{backup} lacks the settings of the cluster: restore another backup")
    check_dump(backup / DUMP, _reader(folder, backup, is_external=bool(dsn)))


def _reader(folder: Folder, backup: Path, *, is_external: bool) -> Binaries:
    if is_external:  # the SQL of older programs suits newer servers, but not always the reverse
        return reader_of(backup / DUMP, oldest_first(installed(folder.postgres_data, None)), None)
    account = postgres_account(folder.postgres)
    return reader_of(backup / DUMP, installed(folder.postgres_data, account), major_of(folder.postgres_data))


def restore_database(
    folder: Folder, backup: Path, wish: Wish, adjust: Callable[[str], None] = lambda dsn: None
) -> Path | None:
    """Restore the database of a stopped cluster; returns where the old data is, if there was any.

    ``adjust`` may change the restored database before the cluster uses it.
    """

    def adjust_all(dsn: str) -> None:
        if (known := Settings.load(folder)) and known.retention:
            asyncio.run(_end_old_choice(dsn, known.retention))
        adjust(dsn)

    if not strictpath.exists(folder.settings_file):
        write_atomically(folder.unfinished_restore, bytes(backup))
    if given := external_dsn():
        _restore_external(folder, given, backup)
        adjust_all(given)
    restore_files(folder, backup)
    settings = settled(folder, wish)
    old = None
    if not settings.external_database:
        binaries = _reader(folder, backup, is_external=False)
        old = replace_data(folder, settings, backup / DUMP, binaries, adjust=adjust_all)
    elif not given:
        _restore_external(folder, read_dsn(folder, "owner"), backup)
        adjust_all(read_dsn(folder, "owner"))
    folder.unfinished_restore.unlink(missing_ok=True)
    return old


async def _end_old_choice(dsn: str, policy: str) -> None:
    async with connected(dsn) as connection:
        with suppress(asyncpg.UndefinedTableError):  # early schemas have no such choice
            await connection.execute(_END_OLD_CHOICE, policy, retention_of(policy).trash_s // 3600)


def restore_metadata(
    folder: Folder, backup: Path, wish: Wish, adjust: Callable[[str], None] = lambda dsn: None
) -> Path | None:
    """Call ``restore_database`` for a metadata backup, and let its backup hold last as long as was promised."""
    info = load_info(backup)

    async def hold(dsn: str) -> None:
        async with connected(dsn) as connection:
            # Early schemas lack this table.
            if await connection.fetchval("select to_regclass('meta.backups') is not null"):
                await connection.execute(_FINISH_OWN_ROW, info.name or backup.name, info.keep_days)

    def adjust_all(dsn: str) -> None:
        # A daily backup needs nothing here: the hold that each restore gets lasts as long as a daily backup's.
        if not info.automatic:
            asyncio.run(hold(dsn))
        adjust(dsn)

    return restore_database(folder, backup, wish, adjust_all)


def settled(folder: Folder, wish: Wish) -> Settings:
    """The settings, with ports that are free on this machine."""
    settings = Settings.load(folder)
    assert settings is not None
    if external_dsn() and not settings.external_database:
        replace(settings, external_database=True).save(folder)
    settle_folder(folder, wish, is_running=False)
    settings = Settings.load(folder)
    assert settings is not None
    return settings


@contextmanager
def only_postgres(folder: Folder, settings: Settings, binaries: Binaries) -> Iterator[str]:
    """Run the PostgreSQL of a stopped cluster; yields its DSN."""
    account = postgres_account(folder.postgres)
    fleet = Fleet()
    fleet.follow([postgres_spec(folder, settings.ports[POSTGRES], binaries, account)], Restart.NEVER)
    fleet.request()
    try:
        _wait_until_ready(fleet)
        yield read_dsn(folder, "owner")
    finally:
        fleet.stop(_STOP_GRACE_S)


async def execute(dsn: str, statements: str) -> None:
    """Run SQL; raises Unavailable if the database does not answer."""
    async with connected(dsn) as connection:
        await connection.execute(statements)


def replace_data(
    folder: Folder,
    settings: Settings,
    dump: Path,
    binaries: Binaries,
    then: str = "",
    adjust: Callable[[str], None] = lambda dsn: None,
) -> Path | None:
    """Make a data folder from a dump, run the SQL ``then`` and ``adjust``, and use it; returns where the old one is."""
    new = Folder(folder.root, data_name="restoring")
    evict_leftovers(new.postgres_data)  # end the PostgreSQL that a killed restore has left running
    for left_over in (new.postgres_data, folder.postgres_restored):
        shutil.rmtree(left_over, ignore_errors=True)
    account = postgres_account(folder.postgres)
    create_data_folder(new, binaries, account)
    with only_postgres(new, settings, binaries) as dsn:
        asyncio.run(prepare_server(dsn, load_passwords(folder)))
        run_client(binaries, "pg_restore", _OPTIONS, dsn, dump)
        asyncio.run(create_schemas(dsn))
        if then:
            asyncio.run(execute(dsn, then))
        adjust(dsn)
    new.postgres_data.rename(folder.postgres_restored)
    old = None
    if strictpath.exists(folder.postgres_data):
        old = folder.postgres / time.strftime("before-%Y-%m-%d_%H%M%S")
        folder.postgres_data.rename(old)
    remember(folder.postgres_data, binaries)
    create_data_folder(folder, binaries, account)
    return old


def _wait_until_ready(fleet: Fleet) -> None:
    while not fleet.is_ready:
        fleet.tick(time.monotonic())
        if fleet.troubles:
            raise Unavailable(Code.UNAVAILABLE, "\n".join(fleet.troubles))
        time.sleep(_POLL_S)


def _check_empty(dsn: str) -> None:
    if asyncio.run(_is_used(dsn)):
        raise Refused(
            Code.NOT_EMPTY,
            "the external database is not empty: create an empty one, set CLOUDVERGE_DSN to it, and run this command "
            "again",
        )


def _restore_external(folder: Folder, dsn: str, backup: Path) -> None:
    _check_empty(dsn)
    binaries, dump = _reader(folder, backup, is_external=True), backup / DUMP
    options = ("--exit-on-error", "--no-owner", "--no-privileges")
    major = asyncio.run(server_major(dsn))
    if needs_psql(major, binaries):
        restore_through_psql(binaries, options, dsn, dump, major)
    else:
        run_client(binaries, "pg_restore", (*options, "--single-transaction"), dsn, dump)


async def _is_used(dsn: str) -> bool:
    async with connected(dsn) as connection:
        return bool(await connection.fetchval("select to_regclass('meta.spaces') is not null"))
