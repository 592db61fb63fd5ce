"""Before a backup run lists an object that the target already has, verifies that it has the right bytes (I20).

A *piece* is an object with bytes of one chunk. Its chunk id is not proof enough, because an id can be used again after
a rollback (see ``identities``). So a piece is reused without being read only if its chunk's time of allocation
(``born_us``) and fingerprint also match the cluster's. Pieces for which that is unknown are called *doubtful* here:
they are read from the target and compared with the cluster. That concerns pieces of earlier releases, which recorded
neither value, and pieces that were sent before their chunk was sealed or got its digest.
"""

import asyncio
from collections.abc import Iterable, Iterator

from cloudverge_offsite.catalog import Catalog
from cloudverge_offsite.clusterreader import ClusterReader
from cloudverge_offsite.comparing import Image, parts_differ, parts_of
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import Piece
from cloudverge_offsite.needs import Need
from cloudverge_protocol.ranges import common, size_of, without


def usable_pieces(catalog: Catalog, need: Need) -> list[Piece]:
    """The objects that a new backup may list for a chunk.

    An object of an earlier release that could not be compared is left out, because only its chunk id is known to match.
    If the new backup then lacks these bytes, it is incomplete and deletes no older one, so the object stays.
    """
    return [piece for piece in _candidates(catalog, need) if piece.born_us or not need.identity.born_us]


def _candidates(catalog: Catalog, need: Need) -> list[Piece]:
    identity = need.identity
    return [piece for piece in catalog.pieces(need.chunk, identity.born_us) if identity.admits(piece)]


def doubtful_pieces(catalog: Catalog, needs: Iterable[Need]) -> Iterator[tuple[Need, Piece]]:
    """The needed pieces that must be compared with the cluster before they are reused, each with its chunk."""
    for need in needs:
        for piece in _candidates(catalog, need):
            if not need.identity.vouches_for(piece) and common(piece.ranges, need.ranges):
                yield need, piece


async def confirm(
    encrypted: EncryptedTarget, catalog: Catalog, reader: ClusterReader, need: Need, piece: Piece
) -> str:
    """Compare one object, and note the result in the catalog. Returns a message if the object is damaged."""
    try:
        stored = parts_of(piece.ranges, await asyncio.to_thread(encrypted.get, piece.name))
    except Damaged as fault:
        catalog.note_read(piece.name, is_good=False)
        return fault.message
    catalog.note_read(piece.name, is_good=True)
    needed, identity = common(piece.ranges, need.ranges), need.identity
    found, data = await reader.read(need, needed)
    # Also compare the piece's bytes after the last needed one: a mount's journal may still commit extents that use
    # them, and a later backup would then reuse the piece unread.
    rest = await reader.read(
        need, without(common(piece.ranges, [(0, need.length)]), [(0, need.ranges[-1][1])])
    )
    if Image(stored).contradicts([*parts_of(found, data), *parts_of(*rest)]) or (
        not found and parts_differ(identity.digest, stored)
    ):
        catalog.refute(piece.name, identity.born_us)
    elif size_of(found) == size_of(needed):
        catalog.confirm(piece.name, identity.born_us, identity.fingerprint)
    elif found and not piece.born_us:
        # Only a part could be compared. Record no fingerprint, so that the next run compares the piece again.
        catalog.confirm(piece.name, identity.born_us, "")
    return ""
