"""Backups of a cluster's metadata: the database, the settings and the secrets, in one folder each.

The contents of files are not part of a backup, because chunkservers keep several copies of them. The database gets a
row about each backup before it is read. From then on, the metaserver keeps the contents that the backup needs, also
those of files that are deleted later.

A backup appears under its name when it is complete. It contains passwords and keys, so only its owner can read it.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from importlib.metadata import version
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit, urlunsplit

import asyncpg
import msgspec

from cloudverge_embedded.backup.folders import (
    DUMP,
    INFO,
    MAKING_LIMIT_S,
    Info,
    drop_old_backups,
    next_number,
    place_of,
    reserved,
)
from cloudverge_embedded.backup.room import check_room
from cloudverge_embedded.binaries import (
    Binaries,
    find_binaries,
    how_to_install,
    installed,
    oldest_first,
    remember,
)
from cloudverge_embedded.processes import leash
from cloudverge_embedded.secretfiles import read_dsn
from cloudverge_embedded.settings import WEB, Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import CA_NAME, Folder
from cloudverge_host.files import read_foreign, sync_path, write_json
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable, file_error
from cloudverge_protocol.jsontext import readable
from cloudverge_wire.dsn import for_asyncpg, for_libpq

NAME_FORMAT: Final = "%Y-%m-%d_%H%M%S"
KEEP_DAYS: Final = 7.0  # how long the backup hold of a daily backup lasts
RESULT: Final = "daily-backup.json"  # in the folder ``run``, for ``cv status``
_DAY_S: Final = 24 * 3600.0
_CONNECT_LIMIT_S: Final = 10
_NAME_TRIES: Final = 10
# The folders of the web server that are backed up. Its other folders are caches.
_OF_THE_WEB: Final = ("devices", "upload-links", "share-names", "tags", "remembered")
_WORK_S: Final = 0.1
_REST_S: Final = 0.2
# The oplog is left out: after a restore, mounts read all metadata again.
# So are the words of documents, which a purge could not remove from a backup.
_DUMP_OPTIONS: Final = (
    "--format=custom", "--compress=1", "--exclude-table-data=meta.oplog", "--no-unlogged-table-data",
    "--exclude-table-data=meta.file_facts", "--exclude-table-data=meta.facts_indexed", "--lock-wait-timeout=60s",
)  # fmt: skip

_BEGIN: Final = """
    insert into meta.backups (name, automatic, keeps_until)
    values ($1, $2, clock_timestamp() + $3::float8 * interval '1 s') on conflict do nothing returning true
"""
_FINISH: Final = """
    update meta.backups set finished_at = clock_timestamp(), size_bytes = $2,
        keeps_until = clock_timestamp() + $3::float8 * interval '1 s' where name = $1
"""
_ABANDON: Final = "delete from meta.backups where name = $1"


class Result(msgspec.Struct):
    """How the last daily backup ended. Without ``trouble``, it was made."""

    at_s: float
    trouble: str = ""


def make_backup(
    folder: Folder, settings: Settings, place: Path, keep_days: float, *, automatic: bool, yields: bool = True
) -> Path:
    """Back up a running cluster into a new folder in ``place``; returns it."""
    try:
        check_room(folder, settings, place)
        created = [path for path in (place, *place.parents) if not strictpath.exists(path)]
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise file_error(error, f"no backup can be written to {place}") from error
    now_s, name = asyncio.run(_begin(folder, automatic=automatic))
    unfinished, finished = place / f".{name}", place / name
    try:
        unfinished.mkdir(mode=0o700)
    except OSError as error:
        _abandon(folder, name)
        raise file_error(error, f"no backup can be written to {place}") from error
    lock = ExitStack()
    try:
        lock.enter_context(reserved(unfinished))
        dsn = read_dsn(folder, "owner")
        binaries = client_binaries(folder, settings)
        run_client(binaries, "pg_dump", _DUMP_OPTIONS, dsn, unfinished / DUMP, yields=yields)
        _copy_files(folder, unfinished)
        disks = tuple(
            readable(str(each.resolve()))
            for each in strictpath.glob(folder.root, "chunkserver-*")
            if strictpath.is_symlink(each)
        )
        number = next_number(place, settings.cluster)
        info = Info(settings.cluster, now_s, version("cloudverge"), automatic, disks, number, name, keep_days)
        write_json(unfinished / INFO, info)
        size_bytes = sum(
            path.stat().st_size for path in strictpath.descendants(unfinished) if strictpath.is_file(path)
        )
        for path in (*strictpath.descendants(unfinished), unfinished):
            sync_path(path)
        asyncio.run(_tell(folder, _FINISH, name, size_bytes, keep_days * _DAY_S))
        unfinished.rename(finished)
        for path in (finished, *created):
            sync_path(path.parent)
    except OSError as error:
        raise file_error(error, f"the backup {finished} cannot be written") from error
    finally:
        lock.close()
        shutil.rmtree(unfinished, ignore_errors=True)
        if not os.path.exists(finished):
            _abandon(folder, name)
    if automatic:
        _note_result(folder)
    return finished


def _abandon(folder: Folder, name: str) -> None:
    """End the backup hold of a failed backup. If the database cannot be reached, the hold expires by itself later."""
    with suppress(CloudVergeError, OSError, asyncpg.PostgresError, asyncpg.InterfaceError):
        asyncio.run(_tell(folder, _ABANDON, name))


def _note_result(folder: Folder, trouble: str = "") -> None:
    # On a full disk the old result stays, so ``cv status`` soon reports the backup as overdue.
    with suppress(OSError):
        write_json(folder.run / RESULT, Result(time.time(), readable(trouble)))


def _copy_files(folder: Folder, backup: Path) -> None:
    """Copy everything that another machine needs to go on as this cluster.

    This must come after the dump. The files contain refresh tokens, and if the restored database had already replaced
    one of them, auth would take its use for theft and end that sign-in.
    """
    ignored = shutil.ignore_patterns(".*", "*.new")
    shutil.copytree(folder.secrets, backup / folder.secrets.name, ignore=ignored, copy_function=_copy)
    for name in _OF_THE_WEB:
        _copy_foreign(folder.home_of(WEB) / name, backup / WEB / name)
    for path in (folder.settings_file, folder.root / CA_NAME):
        _copy(str(path), str(backup))


def _copy_foreign(source: Path, target: Path) -> None:
    """Copy the plain files of a folder.

    Symlinks in it are not followed: the server that owns the folder has fewer rights than this process, and could use a
    link to have any file copied.
    """
    if not strictpath.is_dir(source):
        return
    if strictpath.is_symlink(source) and source.lstat().st_uid == os.geteuid():
        source = source.parent / source.readlink()  # the operator's own link
    for above, folders, files, descriptor in os.fwalk(source):
        folders[:] = [name for name in folders if not name.startswith(".")]
        place = target / Path(above).relative_to(source)
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in (name for name in files if not name.startswith(".") and not name.endswith(".new")):
            if (content := read_foreign(name, folder=descriptor)) is not None:
                (place / name).touch(0o600)
                (place / name).write_bytes(content)


def _copy(source: str, target: str) -> None:
    with suppress(FileNotFoundError):  # a file can vanish meanwhile, as when a sign-in ends
        shutil.copy2(source, target)


# --- PostgreSQL's programs ---


def client_binaries(folder: Folder, settings: Settings) -> Binaries:
    """The programs of the cluster's own PostgreSQL, or the oldest that are new enough for an external database.

    A dump can be read only by programs that are at least as new as those that made it.
    """
    if not settings.external_database:
        return find_binaries(folder.postgres_data, None)
    major = asyncio.run(server_major(read_dsn(folder, "owner")))
    for binaries in oldest_first(installed(folder.postgres_data, None)):
        if binaries.version[0] >= major:
            remember(folder.postgres_data, binaries)
            return binaries
    raise Unavailable(
        Code.UNAVAILABLE,
        f"a backup of this database needs the programs of PostgreSQL {major}. {how_to_install(major)}",
    )


async def server_major(dsn: str) -> int:
    """The major version of a running PostgreSQL."""
    async with connected(dsn) as connection:
        return connection.get_server_version().major


def client_access(dsn: str) -> tuple[str, dict[str, str]]:
    """The DSN without its password, for the command line, and the environment with it."""
    dsn = for_libpq(dsn)
    parts = urlsplit(dsn)
    user, _, hosts = parts.netloc.rpartition("@")
    name, _, password = user.partition(":")
    shown = urlunsplit(parts._replace(netloc=f"{name}@{hosts}" if name else hosts))
    shown = shown if password else dsn
    own = {key: value for key, value in os.environ.items() if not key.startswith("PG")}
    return shown, own | ({"PGPASSWORD": unquote(password)} if password else {})


def run_client(
    binaries: Binaries, program: str, options: tuple[str, ...], dsn: str, file: Path, *, yields: bool = True
) -> None:
    """Run pg_dump or pg_restore. Raises Unavailable with the end of its output.

    With ``yields``, pg_dump is slowed down so that it does not delay mounts.
    """
    shown, environment = client_access(dsn)
    target = ("--file", str(file)) if program == "pg_dump" else (str(file),)
    command = [binaries.program(program), *options, "--dbname", shown, *target]
    with tempfile.TemporaryFile() as errors:
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                env=environment,
                umask=0o077,
                # If we die while ``_slow_down`` has paused pg_dump, it would keep its locks in the database for ever.
                preexec_fn=leash(signal.SIGKILL),
            )
        except OSError as error:
            raise Unavailable(Code.UNAVAILABLE, f"{program} could not be started: {error}") from error
        if program == "pg_dump" and yields:
            _slow_down(process)
        if process.wait():
            errors.seek(0)
            said = errors.read().decode(errors="replace").strip()[-2000:]
            raise Unavailable(Code.UNAVAILABLE, f"{program} failed:\n{said}")


def _slow_down(process: subprocess.Popen[bytes]) -> None:
    """Pause a process again and again until it ends. PostgreSQL then waits for it, and has time to serve mounts."""
    while True:
        try:
            process.wait(_WORK_S)
            return
        except subprocess.TimeoutExpired:
            process.send_signal(signal.SIGSTOP)
            time.sleep(_REST_S)
            process.send_signal(signal.SIGCONT)


@asynccontextmanager
async def connected(dsn: str) -> AsyncIterator[asyncpg.Connection]:
    """A connection to the database, on which ``now()`` is the metaserver's cluster clock; raises Unavailable."""
    try:
        settings = {"search_path": "meta, pg_catalog, public"}
        connection = await asyncpg.connect(
            for_asyncpg(dsn), timeout=_CONNECT_LIMIT_S, server_settings=settings
        )
    except (OSError, TimeoutError, asyncpg.PostgresError) as error:
        raise Unavailable(
            Code.UNAVAILABLE, f"the cluster's database does not answer, is the cluster up? ({error})"
        ) from error
    try:
        yield connection
    finally:
        await connection.close()


async def _begin(folder: Folder, *, automatic: bool) -> tuple[float, str]:
    """Note a backup in the database; returns its time and its name, which no other backup has."""
    async with connected(read_dsn(folder, "owner")) as connection:
        for _ in range(_NAME_TRIES):
            now_s = time.time()
            name = time.strftime(NAME_FORMAT, time.localtime(now_s))
            if await connection.fetchval(_BEGIN, name, automatic, MAKING_LIMIT_S):
                return now_s, name
            await asyncio.sleep(1)
    raise Unavailable(Code.BUSY, "other backups of this cluster are beginning: try again")


async def _tell(folder: Folder, statement: str, *arguments: object) -> None:
    async with connected(read_dsn(folder, "owner")) as connection:
        await connection.execute(statement, *arguments)


async def _has_witness(folder: Folder) -> bool:
    async with connected(read_dsn(folder, "owner")) as connection:
        query = "select exists (select from meta.witnesses join public.cluster using (history))"
        return bool(await connection.fetchval(query))


def main(arguments: list[str]) -> None:
    """Make the daily backup of the cluster in a folder, and delete old ones."""
    folder = Folder(Path(arguments[0]))
    settings = Settings.load(folder)
    assert settings is not None
    place = place_of(folder, settings)
    try:
        made = make_backup(folder, settings, place, KEEP_DAYS, automatic=True)
        # Delete no backups while a witness shows a rollback: they may be the only record of the lost changes (I19).
        if not asyncio.run(_has_witness(folder)):
            drop_old_backups(place, settings.cluster)
    except CloudVergeError as error:
        _note_result(folder, error.message)
        sys.exit(f"{time.strftime('%Y-%m-%d %H:%M:%S')} {error.message}")
    except Exception as error:
        _note_result(folder, f"{type(error).__name__}: {error}")
        raise
    print(f"{time.strftime('%Y-%m-%d %H:%M:%S')} the backup is in {made}")


if __name__ == "__main__":
    main(sys.argv[1:])
