"""Creates the database of a cluster, with the schemas ``auth`` and ``meta`` and a role for each.

This is a separate task (``python -m cloudverge_embedded.database FOLDER``) that runs before the servers at every
start, and creates only missing objects. In an external database, it creates the schemas, but no roles.
"""

import asyncio
import sys
from pathlib import Path

import asyncpg

from cloudverge_embedded.binaries import OLDEST_MAJOR
from cloudverge_embedded.owndatabase import check_database
from cloudverge_embedded.secretfiles import DATABASE, ROLES, load_passwords, read_dsn
from cloudverge_embedded.settings import Settings
from cloudverge_host.clusterfolder import Folder
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, Unavailable
from cloudverge_wire.dsn import for_asyncpg

_CONNECT_LIMIT_S = 10
_COMMAND_LIMIT_S = 30
_MAY_CREATE = "select to_regclass('public.timeline') is not null or has_schema_privilege('public', 'create')"
_NOT_OFFERED = (
    asyncpg.ObjectNotInPrerequisiteStateError,
    asyncpg.FeatureNotSupportedError,
    asyncpg.InsufficientPrivilegeError,
)


async def prepare_server(owner_dsn: str, passwords: dict[str, str]) -> None:
    """Create the database and the roles, as far as they are missing."""
    server = await _connect(owner_dsn, database="postgres")
    try:
        await _create_roles(server, passwords)
        if not await server.fetchval("select true from pg_database where datname = $1", DATABASE):
            await server.execute(f"create database {DATABASE}")
    finally:
        await server.close()


async def create_schemas(owner_dsn: str) -> None:
    """Create the schemas with the rights of the roles, as far as they are missing.

    Each role owns its schema; ``public`` holds the cluster's identity, which either may write first.
    """
    connection = await _connect(owner_dsn)
    try:
        async with connection.transaction():
            await _create_schemas(connection)
    finally:
        await connection.close()


async def prepare_external(owner_dsn: str) -> None:
    """Create the schemas in a given database; all servers use the given DSN."""
    connection = await _connect(owner_dsn)
    try:
        for schema in ("auth", "meta"):
            await connection.execute(f"create schema if not exists {schema}")
    finally:
        await connection.close()


async def check_dsn(folder: Folder, settings: Settings, dsn: str) -> None:
    """Raise Refused if this database is not the cluster's own, and Unavailable if that cannot be found out."""
    try:
        connection = await _connect(dsn)
        try:
            await check_service(connection)
            await check_database(folder, settings, connection)
        finally:
            await connection.close()
    except (OSError, ValueError, asyncpg.PostgresError, asyncpg.InternalClientError) as error:
        raise Unavailable(
            Code.UNAVAILABLE, f"the database cannot be used: {str(error) or 'no answer'}"
        ) from error


async def check_service(connection: asyncpg.Connection) -> None:
    """Raise Refused with the remedy if the servers could not start on this database."""
    if (major := connection.get_server_version().major) < OLDEST_MAJOR:
        raise Refused(
            Code.INVALID, f"the database has PostgreSQL {major}: upgrade it to {OLDEST_MAJOR} or newer"
        )
    if not await connection.fetchval(_MAY_CREATE):
        raise Refused(
            Code.INVALID,
            "the user in CLOUDVERGE_DSN may not create tables in the schema public: make it the owner of the "
            "database, with ALTER DATABASE name OWNER TO user",
        )
    try:
        await connection.execute("select pg_walfile_name(pg_current_wal_lsn()) from pg_control_system()")
    except _NOT_OFFERED as error:
        raise Refused(
            Code.INVALID,
            f"the database does not tell its timeline, which shows a failover or a restore ({error.args[0]}): connect "
            "to the primary, and on Aurora, set rds.logical_replication to 1",
        ) from None


async def _connect(dsn: str, database: str | None = None) -> asyncpg.Connection:
    return await asyncpg.connect(
        for_asyncpg(dsn), database=database, timeout=_CONNECT_LIMIT_S, command_timeout=_COMMAND_LIMIT_S
    )


async def _create_roles(server: asyncpg.Connection, passwords: dict[str, str]) -> None:
    for key in ("auth", "meta"):
        role = ROLES[key]
        if not await server.fetchval("select true from pg_roles where rolname = $1", role):
            await server.execute(f"create role {role} login password '{passwords[key]}'")


async def _create_schemas(connection: asyncpg.Connection) -> None:
    await connection.execute(f"revoke all on database {DATABASE} from public")
    for schema, other in (("auth", "meta"), ("meta", "auth")):
        role, reader = ROLES[schema], ROLES[other]
        await connection.execute(
            f"create schema if not exists {schema} authorization {role};"
            f"grant connect, temporary on database {DATABASE} to {role};"
            f"grant usage, create on schema public to {role};"
            f"alter role {role} in database {DATABASE} set search_path = {schema}, public;"
            f"alter default privileges for role {role} in schema public"
            f" grant select, insert, update on tables to {reader}"
        )


def main(arguments: list[str]) -> None:
    """Prepare the database of the cluster folder named on the command line."""
    folder = Folder(Path(arguments[0]))
    settings = Settings.load(folder)
    owner_dsn = read_dsn(folder, "owner")
    assert settings is not None
    if not settings.external_database:
        asyncio.run(prepare_server(owner_dsn, load_passwords(folder)))
    try:
        asyncio.run(check_dsn(folder, settings, owner_dsn))
    except CloudVergeError as error:
        sys.exit(error.message)
    asyncio.run(prepare_external(owner_dsn) if settings.external_database else create_schemas(owner_dsn))


if __name__ == "__main__":
    main(sys.argv[1:])
