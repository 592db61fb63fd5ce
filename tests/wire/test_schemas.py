"""The readable schema of each database is what its migrations make."""

import asyncpg
import pytest

from tests.schemas import SCHEMAS, comments_in, file_of, migrated, statements


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.anyio
@pytest.mark.parametrize("schema", SCHEMAS)
async def test_the_file_creates_the_same_objects_as_the_migrations(postgres, schema):
    with postgres.database() as first, postgres.database() as second:
        expected = await migrated(first, schema)
        connection = await asyncpg.connect(second)
        try:
            sql = file_of(schema).read_text()
            if connection.get_server_version().major < 15:  # it has only logged sequences
                sql = sql.replace("create unlogged sequence", "create sequence")
            await connection.execute(sql)
            found = await statements(connection, schema)
        finally:
            await connection.close()
    assert len(expected) > 20
    assert found == expected, "run: ./dev run python -m tests.schemas"


def test_a_comment_stands_above_or_behind_its_object():
    sql = (
        "-- All people.\ncreate table auth.users (\n    -- As typed.\n    name text,\n    age int  -- in years\n);\n"
        "alter table users add column mail text;  -- may be\n                                         -- empty\n"
    )
    assert comments_in(sql) == {
        "users": "All people.",
        "users.name": "As typed.",
        "users.age": "in years",
        "users.mail": "may be empty",
    }
