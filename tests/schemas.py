"""Writes the present schema of each database into one file, such as ``metaserver/schema.sql``.

    ./dev run python -m tests.schemas

The columns of a table are spread over many migrations. So the statements come from the catalog of a migrated database.
A comment comes from the file itself if it has one for that object, and otherwise from the latest migration that has
one. So a comment can be corrected in the file, although a released migration must never change.
"""

import asyncio
import re
import textwrap
from graphlib import TopologicalSorter
from pathlib import Path
from types import MappingProxyType

import asyncpg

from cloudverge_wire.migrate import load_migrations, migrate
from tests.fixtures.postgres import PostgresServer, find_binaries

ROOT = Path(__file__).parents[1]
SCHEMAS = {"meta": "metaserver", "auth": "auth"}
WIDTH = 120
NOTHING = MappingProxyType({})
END_OF_HEAD = "set check_function_bodies = off;\n"

_RELATIONS = """
    select c.oid, c.relname as name, c.relkind::text as kind, c.relpersistence::text = 'u' as is_unlogged, c.reloptions
    from pg_class c where relnamespace = $1::text::regnamespace and relkind in ('r', 'v', 'S')
        and relname <> 'migrations' and not exists (select from pg_depend where objid = c.oid and deptype = 'i'
            and classid = 'pg_class'::regclass)
"""
_FUNCTIONS = """
    select oid, proname as name, 'f' as kind from pg_proc where pronamespace = $1::text::regnamespace
"""
_CALLED_BY_DEFAULTS = """
    select refobjid from pg_depend where classid = 'pg_attrdef'::regclass and refclassid = 'pg_proc'::regclass
"""
_COLUMNS = """
    select quote_ident(attname), format_type(atttypid, atttypmod), attnotnull, attidentity::text, attgenerated::text,
        pg_get_expr(adbin, adrelid)
    from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
    where attrelid = $1 and attnum > 0 and not attisdropped order by attnum
"""
_CONSTRAINTS = """
    select pg_get_constraintdef(oid, true) from pg_constraint where conrelid = $1 and contype <> 'n' order by 1 desc
"""
_INDEXES_AND_TRIGGERS = """
    select relname, pg_get_indexdef(indexrelid, 0, true) from pg_index join pg_class on oid = indexrelid
    where indrelid = $1 and not exists (select from pg_constraint where conindid = indexrelid and conrelid = $1)
    union all select tgname, pg_get_triggerdef(oid, true) from pg_trigger where tgrelid = $1 and not tgisinternal
    order by 2
"""
_SEQUENCE = "select seqstart, seqincrement from pg_sequence where seqrelid = $1"
_CREATE = re.compile(
    r"(?:create (?:or replace |unique |unlogged )?(?:table|view|function|index|trigger|sequence)|alter table)"
    r" (?:\w+\.)?(\w+)",
    re.IGNORECASE,
)
_COLUMN = re.compile(r"(?:.*\badd column | +)\"?(\w+)\"? ")
_KEYWORDS = re.compile(r"'[^']*'|\b[A-Z]+\b")


def file_of(schema):
    return ROOT / SCHEMAS[schema] / "schema.sql"


def comments_in(sql):
    """The comment of each object by its name, and of each column by TABLE.COLUMN."""
    found, above, table, last = {}, [], "", ""
    for line in sql.splitlines():
        code, _, comment = (part.rstrip() for part in line.partition("--"))
        if not code:
            if last and len(line) - len(line.lstrip()) > 8:  # it continues the comment behind a column
                found[last] += comment
            else:
                above = [*above, comment.strip()] if "--" in line else []
            continue
        name = ""
        if created := _CREATE.match(code):
            table = created[1] if " table " in created[0] else ""
            name = "" if code.startswith("alter") else created[1]
        if table and not name and (column := _COLUMN.match(code)):
            name = f"{table}.{column[1]}"
        text = " ".join([*above, comment.strip()]).strip()
        above, last = [], name if comment else ""
        if name and text:
            found[name] = text
        if code.endswith(";"):
            table = ""
    return found


def views_in(sql):
    """The queries of views as their author has written them, which the catalog does not keep.

    A query with a * is left out, because the columns that it stands for depend on the time of its migration.
    """
    found = re.findall(
        r"(?ms)^create (?:or replace )?view \w+\.(\w+) as\s*?\n?( *select.*?;) *(?:--[^\n]*)?$", sql
    )
    return {name: "" if re.search(r"[ .]\*", query) else query for name, query in found}


async def statements(connection, schema, comments=NOTHING, views=NOTHING):
    """The statement of each object by its name, in an order in which they can be run."""

    def commented(name, statement, indent=""):
        start = f"{indent}-- "
        lines = textwrap.wrap(
            comments.get(name, ""),
            WIDTH,
            initial_indent=start,
            subsequent_indent=start,
            break_on_hyphens=False,
        )
        return "\n".join([*lines, indent + statement])

    def column(table, name, kind, is_required, identity, generated, default):
        words = (
            f"{name} {kind.replace('timestamp with time zone', 'timestamptz')}" + " not null" * is_required
        )
        if identity:
            words += f" generated {'always' if identity == 'a' else 'by default'} as identity"
        elif default:
            words += f" generated always as ({default}) stored" if generated else f" default {default}"
        return commented(
            f"{table}.{name}".replace('"', ""), re.sub(r"(?<=')::(text|bytea)\b(?!\[)", "", words), "    "
        )

    await connection.execute("set search_path = pg_catalog")  # so that each name has its schema
    made, triggers = {}, {}
    rows = [*await connection.fetch(_RELATIONS, schema), *await connection.fetch(_FUNCTIONS, schema)]
    # The default of an old column can call a younger function, such as that of the cluster's clock.
    first = {row[0] for row in await connection.fetch(_CALLED_BY_DEFAULTS)}
    for row in sorted(rows, key=lambda row: (row["oid"] not in first, "Srfv".index(row["kind"]), row["oid"])):
        oid, name = row["oid"], row["name"]
        assert name not in made, f"two objects are called {name}"
        if row["kind"] == "f":
            definition = await connection.fetchval("select pg_get_functiondef($1)", oid)
            head, _, body = definition.strip().partition("$function$")
            text = f"{_lower(' '.join(head.split())).replace(' or replace', '')} $${body.removesuffix('$function$')}$$;"
        elif row["kind"] == "v":
            query = await connection.fetchval("select pg_get_viewdef($1::oid, 100)", oid)
            text = f"create view {schema}.{name} as\n{views.get(name) or _lower(query)}"
        elif row["kind"] == "S":
            start, step = await connection.fetchrow(_SEQUENCE, oid)
            text = f"create {'unlogged ' * row['is_unlogged']}sequence {schema}.{name} start {start} increment {step};"
        else:
            parts = [column(name, *each) for each in await connection.fetch(_COLUMNS, oid)]
            parts += [f"    {_lower(each[0])}" for each in await connection.fetch(_CONSTRAINTS, oid)]
            options = f" with ({', '.join(row['reloptions'])})" if row["reloptions"] else ""
            lines = ",\n".join(parts)
            text = f"create {'unlogged ' * row['is_unlogged']}table {schema}.{name} (\n{lines}\n){options};"
            for other, definition in await connection.fetch(_INDEXES_AND_TRIGGERS, oid):
                statement = commented(other, _lower(definition).replace(" using btree", "") + ";")
                if " TRIGGER " in definition:  # its function can be younger than the table
                    triggers[f"{name}/{other}"] = statement
                else:
                    text += f"\n{statement}"
        made[name] = commented(name, text)
    later = [row["name"] for row in rows if row["kind"] in "fv" and row["oid"] not in first]
    return _in_order_of_use(made, sorted(later)) | triggers


def _in_order_of_use(made, later):
    """Move these functions and views to the end, each behind those that it uses outside a function's body."""
    code = {name: re.sub("--.*", "", made[name]).partition("$$")[0] for name in later}
    uses = {
        name: [each for each in later if each != name and re.search(rf"[ .]{each}\b", code[name])]
        for name in later
    }
    earlier = {name: text for name, text in made.items() if name not in code}
    return earlier | {name: made[name] for name in TopologicalSorter(uses).static_order()}


def _lower(sql):
    return _KEYWORDS.sub(lambda found: found[0] if found[0].startswith("'") else found[0].lower(), sql)


async def migrated(dsn, schema, comments=NOTHING, views=NOTHING):
    """The statements for an empty database after all its migrations."""
    connection = await asyncpg.connect(dsn)
    try:
        await migrate(connection, f"cloudverge_{SCHEMAS[schema]}", schema)
        return await statements(connection, schema, comments, views)
    finally:
        await connection.close()


def main():
    server = PostgresServer(find_binaries())
    try:
        server.start()
        for schema, package in SCHEMAS.items():
            head, _, rest = file_of(schema).read_text().partition(END_OF_HEAD)
            comments, views = {}, {}
            for migration in load_migrations(f"cloudverge_{package}"):
                comments |= comments_in(migration.sql)
                views |= views_in(migration.sql)
            comments |= comments_in(rest)
            with server.database() as dsn:
                made = asyncio.run(migrated(dsn, schema, comments, views))
            file_of(schema).write_text(
                "\n".join([head + END_OF_HEAD, *(f"{each}\n" for each in made.values())])
            )
    finally:
        server.remove()


if __name__ == "__main__":
    main()
