"""Notices that the whole cluster was rolled back, such as with its virtual machine, or that a copy of it is in use.

Nothing on the cluster's own machine can show that. So the cluster leaves database marks outside: in its backup target,
in its buckets, and on devices. Any of these that shows a database mark which the database lacks is a *witness*. From
then on, the cluster changes neither its target nor its buckets, until the operator begins a new database history
(docs/decisions/0033-rollbacks.md).

Example: the server's virtual machine is rolled back from Friday to Monday. Its next off-site backup finds Thursday's
database mark in the target, and stops instead of overwriting what the lost days have stored.
"""

import secrets
from enum import StrEnum
from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_wire.marks import Mark

LEFT_MARKS_KEPT: Final = 1000

# SQL: whether a witness has appeared in the present database history.
HAS_WITNESS: Final = (
    "exists (select from meta.witnesses where history = (select history from public.cluster))"
)
ADVICE: Final = (
    "First copy out the files that only one of the two states has. To get the later state back, run cv "
    "restore-backup on the server. To go on with this state, stop any other copy of the cluster and run cv "
    "new-history there"
)

_NOTE: Final = "insert into meta.witnesses select history, $1 from public.cluster on conflict do nothing"
_KINDS: Final = (
    "select kind from meta.witnesses where history = (select history from public.cluster) order by kind"
)
_LEAVE: Final = """
    with next as (select coalesce(max(number), 0) + 1 as number from meta.left_marks where kind = $1),
    old as (delete from meta.left_marks where kind = $1 and number < (select number from next) - $3)
    insert into meta.left_marks select $1, number, $2 from next
    returning (select history from public.cluster), run, number
"""
# Whether the database lacks this database mark. One that is older than all remembered ones does not count: it is from
# this cluster's own past, such as on a backup disk that was away for years.
_IS_LATER: Final = """
    select $2 = (select history from public.cluster)
        and not exists (select from meta.left_marks where kind = $1 and number = $4 and run = $3)
        and $4 >= (select coalesce(min(number), 0) from meta.left_marks where kind = $1)
"""


class Witness(StrEnum):
    """The values of meta.witnesses.kind."""

    TARGET = "target"
    BUCKET = "bucket"
    DEVICE = "device"


_SHOWN: Final = {
    Witness.TARGET: "its backup target",
    Witness.BUCKET: "its bucket",
    Witness.DEVICE: "a device",
}


async def new_mark(connection: Connection, kind: Witness) -> str:
    """A database mark to leave in a target or a bucket. No earlier state of the database has it, and no other copy."""
    (row,) = await connection.fetch(_LEAVE, kind.value, secrets.token_hex(16), LEFT_MARKS_KEPT)
    return str(Mark(*row))


async def examine_mark(connection: Connection, kind: Witness, text: str) -> bool:
    """Whether a target or a bucket with this database mark is a witness. If so, the database remembers it."""
    mark = Mark.parse(text)
    if mark is None or not await connection.fetchval(
        _IS_LATER, kind.value, mark.history, mark.run, mark.number
    ):
        return False
    await note_witness(connection, kind)
    return True


async def note_witness(connection: Connection, kind: Witness) -> None:
    """Remember that the cluster is in an older state, or is one of two copies."""
    await connection.execute(_NOTE, kind.value)


async def rollback_problem(connection: Connection) -> str:
    """What the witnesses have shown, and what to do about it; "" if there are none."""
    shown = [_SHOWN[Witness(row["kind"])] for row in await connection.fetch(_KINDS)]
    if not shown:
        return ""
    return (
        f"this cluster was rolled back to an older state, or a copy of it is in use: {' and '.join(shown)} "
        f"{'have' if shown[1:] else 'has'} seen later changes. Off-site backups are paused, and buckets are only "
        f"read. {ADVICE}"
    )
