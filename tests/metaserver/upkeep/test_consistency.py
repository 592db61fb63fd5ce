"""``cv fsck`` finds every kind of fault, and corrects wrong numbers."""

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.audit.reader import AuditLog
from cloudverge_metaserver.audit.recorder import Auditor
from cloudverge_metaserver.upkeep.checks.consistency import Consistency, Finding, Progress
from cloudverge_metaserver.upkeep.checks.inventory import Inventory
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.operations import Link, Unlink

pytestmark = pytest.mark.anyio

FAULTS = {
    "names without a file": "update meta.dentries set ino = 999999 where name = 'b'",
    "files without a name": "delete from meta.dentries where name = 'b'",
    "folders that cannot be reached": "update meta.dentries set parent = ino where name = 'folder'",
    "files and folders with a wrong number of names": "update meta.inodes set nlink = 7 where size > 0",
    "files whose contents are in no chunk": "update meta.chunks set durable_length = 3, committed_end = 3",
    "chunks with a wrong number of bytes in use": "update meta.chunks set live_bytes = live_bytes + 1",
    "wrong numbers for the quota": "update meta.spaces set used_bytes = 1, used_inodes = 1",
    "changed or missing lines in the log": "update meta.audit set user_name = 'mallory' where n = 2",
}
CORRECTED = (
    "files and folders with a wrong number of names",
    "chunks with a wrong number of bytes in use",
    "wrong numbers for the quota",
)


@pytest.fixture
async def check(world, mount):
    """A space with a folder, files, a second name and a log; returns a function that checks it."""
    (grant,) = await mount.allocate()
    folder = mount.create(1, b"folder", 0o40755)
    files = [mount.create(folder.ino, name) for name in (b"a", b"b", b"gone")]
    writes = [mount.write(file.ino, grant, 100, 100 * at) for at, file in enumerate(files)]
    second = Link(files[0].ino, 1, b"second", next(mount.ids), 1)
    unlink = Unlink(folder.ino, b"gone", files[2].ino, False, 1)
    reply = await mount.do(folder, *files, *writes, second, unlink, receipts=mount.receipts(grant, 300))
    assert not reply.refused_number
    await Auditor(world.database).catch_up(SpaceId(1))
    inventory = Inventory(world.database, None, TicketDesk(world.chunks._desk.key, "c" * 32))
    consistency = Consistency(
        world.database, inventory, AuditLog(world.database, Auditor(world.database)).check
    )

    async def run(*, repairs: bool = False) -> Progress:
        progress = Progress(repairs)
        await consistency.check(SpaceId(1), progress)
        return progress

    return run


async def test_a_space_without_faults_is_right(check):
    progress = await check()
    assert progress.findings == []
    assert progress.checked_files == 4


@pytest.mark.parametrize("fault", FAULTS)
async def test_each_kind_of_fault_is_found(world, check, fault):
    async with world.database.connection() as connection:
        await connection.execute(FAULTS[fault])
    found = {finding.fault for finding in (await check()).findings}
    assert fault in found
    corrected = {finding.fault for finding in (await check(repairs=True)).findings if finding.corrected}
    assert corrected == found & set(CORRECTED)
    if fault in CORRECTED:
        assert (await check()).findings == []


async def test_a_fault_is_reported_after_a_thousand_corrected_ones(world, check):
    await world.sql(FAULTS["files without a name"])
    progress = Progress(True, findings=[Finding(SpaceId(2), CORRECTED[0], 1, (), corrected=True)] * 1000)
    await Consistency(world.database, None, AuditLog(world.database, Auditor(world.database)).check).check(
        SpaceId(1), progress
    )
    assert "files without a name" in [each.fault for each in progress.findings if not each.corrected]
