"""Adds sealed chunks without uploading them: their rows, and sparse files of zeroes as their copies."""

import os
from array import array
from collections.abc import Sequence
from pathlib import Path

import asyncpg

from cloudverge_host.serverfolder import chunk_file
from cloudverge_metaserver.database.rows import pack_extents
from cloudverge_protocol import digests
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.sidecar import Header, Table, encode_table
from largespace.changes import change, names_in
from largespace.cluster import Cluster

FILE_BYTES = 40 << 20
_CRCS = array("I", [crc32c(bytes(BLOCK_BYTES))] * (FILE_BYTES // BLOCK_BYTES))
_CHUNKS = """
    insert into meta.chunks (chunk, space, state, epoch, session, incarnation, limit_bytes, durable_length,
        committed_end, sealed_length, live_bytes, wanted_replicas, sealed_at, needs_digest)
    select c, $2, 2, 2, $3, $4, $5, $6, $6, $6, $6, 2, now(), false from unnest($1::bigint[]) c
"""
_REPLICAS = "insert into meta.replicas (chunk, server, position, state) select c, $2, $3, 2 from unnest($1::bigint[]) c"
_DIGESTS = "insert into meta.digests select c, $2, $3 from unnest($1::bigint[]) c"
_EXTENTS = """
    insert into meta.extents select $1, k.ino, 0, 1, k.packed, i.version
    from unnest($2::bigint[], $3::bytea[]) k(ino, packed) join meta.inodes i on (i.space, i.ino) = ($1, k.ino)
"""


def add_chunks(cluster: Cluster, count: int) -> None:
    """Make /media, with one file in each chunk. The chunkservers find the copies at their next start."""
    change(cluster, lambda other: other.add_holes("media", count, FILE_BYTES))
    inos = [ino for _, _, ino in names_in(cluster, "media")]
    cluster.in_database(lambda connection: _store(connection, cluster.home, inos))


def _write_copy(folder: Path, space: int, chunk: int) -> None:
    owner = folder.stat()
    for part in ("data", "crc"):
        with open(os.open(chunk_file(folder, chunk, part), os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            if part == "data":
                file.truncate(FILE_BYTES)
            else:
                file.write(encode_table(Table(Header(chunk, space, 1, CHUNK_BYTES), FILE_BYTES, _CRCS)))
            os.fchown(file.fileno(), owner.st_uid, owner.st_gid)


async def _store(connection: asyncpg.Connection, home: Path, inos: Sequence[int]) -> None:
    space, *writer = await connection.fetchrow("select space, session, incarnation from meta.chunks limit 1")
    servers = await connection.fetch("select server, folder from meta.servers order by server")
    drawn = await connection.fetch("select nextval('meta.chunk_ids') from unnest($1::bigint[])", inos)
    chunks = [row[0] - number % 256 for number, row in enumerate(drawn)]  # spreads them over the folders
    for _, folder in servers:
        for chunk in chunks:
            _write_copy(home / folder, space, chunk)
    digest, run = Digest(space, FILE_BYTES, tuple(_CRCS)), connection.execute
    async with connection.transaction():
        await run(_CHUNKS, chunks, space, *writer, CHUNK_BYTES, FILE_BYTES)
        for position, (server, _) in enumerate(servers):
            await run(_REPLICAS, chunks, server, position)
        await run(_DIGESTS, chunks, digests.fingerprint(digest), digests.pack(digest))
        await run(_EXTENTS, space, inos, [pack_extents((Extent(0, FILE_BYTES, each, 0),)) for each in chunks])
        await run("update meta.inodes set hole_bytes = 0 where space = $1 and ino = any($2)", space, inos)
        await run(
            "update meta.spaces set used_bytes = used_bytes + $2 where space = $1",
            space,
            FILE_BYTES * len(inos),
        )
