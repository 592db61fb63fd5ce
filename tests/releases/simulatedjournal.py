"""The unsent work of a mount in the simulation, with the state of its fake servers. No cluster is needed to send it."""

import ast

from cloudverge_protocol.codec import decode, encode
from cloudverge_protocol.operations import Entry, LogEntry
from tests.simulation.test_conflicts import World
from tests.simulation.test_refusals import ROOT, SetattrRequest, prepared


async def write(folder):
    (folder / "laptop").mkdir(parents=True)
    mount, p, q = await prepared(folder / "laptop")
    vfs, server, disk = mount.vfs, mount.server, mount.disk
    await vfs.writer.write()
    new = (await vfs.mkdir(p, b"new", 0o755, ROOT)).ino
    await mount.file(new, b"uploaded", b"uploaded bytes")
    await vfs.content.upload_all()
    await mount.file(new, b"empty", b"")
    await mount.file(p, b"f", b"new")
    await mount.file(q, b"temporary", b"saved by rename")
    await vfs.rename(q, b"temporary", q, b"f", 0)
    await vfs.rename(p, b"g", new, b"moved", 0)
    await vfs.link(await mount.ino(q, b"g"), new, b"second")
    await vfs.symlink(new, b"symlink", b"../f", ROOT)
    await vfs.rmdir(p, b"e")
    await vfs.setattr(q, SetattrRequest(mode=0o700), ROOT)
    mount.stop()
    servers = (
        [encode(entry) for entry in server.oplog],
        {key: getattr(server, key) for key in ("high_water", "incarnation", "epoch", "next_id")},
        {key: getattr(disk, key) for key in ("spill", "next_chunk", "next_number", "next_position")},
        {chunk: bytes(data) for chunk, data in disk.chunks.items()},
    )
    (folder / "servers.txt").write_text(repr(servers))


def read(folder):
    """A world whose laptop was killed with that work."""
    world = World(folder / "laptop")
    oplog, server, disk, chunks = ast.literal_eval((folder / "servers.txt").read_text())
    for entry in (decode(LogEntry, raw) for raw in oplog):
        world.server.commit(Entry(entry.incarnation, entry.number, entry.op), entry.session)
    vars(world.server).update(server)
    vars(world.disk).update(disk)
    world.disk.chunks.update({chunk: bytearray(data) for chunk, data in chunks.items()})
    return world
