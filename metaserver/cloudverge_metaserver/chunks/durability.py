"""Calculates the durable length of chunks from receipts. Pure.

The durable length of an OPEN chunk is the length for which all its replicas have given receipts. For a SEALED chunk, it
becomes the final length once R replicas have that length. A receipt counts if its MAC is correct, its server has a
replica, and its epoch is that of the chunk. Other receipts are ignored without an error: an honest mount may send some
from before a seal, and an attacker must learn nothing. The log records forged ones.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum

from cloudverge_protocol.ids import CHUNK_BYTES, ChunkId, Epoch, Incarnation, ServerId, SessionId
from cloudverge_protocol.messages import Receipt
from cloudverge_protocol.receipts import receipt_is_genuine


class ChunkState(IntEnum):
    """The values of meta.chunks.state. DAMAGED: it cannot be sealed yet, as no reachable replica is long enough."""

    OPEN = 1
    SEALED = 2
    DAMAGED = 3
    DELETED = 4


class ReplicaState(IntEnum):
    """The values of meta.replicas.state.

    OPEN: its chunk is not sealed. GOOD: it is whole, and its server has confirmed the seal. UNTOLD: it is whole, but
    the confirmation is missing. BAD: it has damaged blocks. STALE: it does not count as a copy, for example because it
    missed the seal. DOOMED: it is to be deleted.
    """

    OPEN = 1
    GOOD = 2
    UNTOLD = 3
    BAD = 4
    STALE = 5
    DOOMED = 6


@dataclass(slots=True)
class ChunkFacts:
    """The data of one chunk that a transaction needs."""

    chunk: ChunkId
    state: ChunkState
    epoch: Epoch
    session: SessionId
    incarnation: Incarnation
    limit: int
    durable: int
    committed_end: int
    sealed: int | None
    pinned_by: Incarnation | None
    is_cleaned: bool = False  # cleaning has examined the chunk, so its unused bytes may be gone
    is_sealing: bool = False  # a seal has begun, and has not decided the final length yet
    # The highest receipted length of each replica.
    receipted: dict[ServerId, int] = field(default_factory=dict)
    keys: Mapping[ServerId, bytes] = field(default_factory=dict)  # the receipt key of each replica's server


def count_receipts(
    chunks: Mapping[ChunkId, ChunkFacts], receipts: Iterable[Receipt], forged: list[Receipt] | None = None
) -> list[Receipt]:
    """Raise the durable lengths in ``chunks``; returns the receipts that changed something.

    Receipts that would change something but are not genuine are added to ``forged``.
    """
    counted: dict[tuple[ChunkId, ServerId], Receipt] = {}
    for receipt in receipts:
        facts = chunks.get(receipt.chunk)
        if facts is None or not _would_tell_more(facts, receipt):
            continue
        if receipt_is_genuine(facts.keys[receipt.server], receipt):
            facts.receipted[receipt.server] = receipt.length
            counted[receipt.chunk, receipt.server] = receipt
        elif forged is not None:
            forged.append(receipt)
    for chunk, _ in counted:
        facts = chunks[chunk]
        facts.durable = max(facts.durable, min(facts.receipted.values()))
    return list(counted.values())


def _would_tell_more(facts: ChunkFacts, receipt: Receipt) -> bool:
    known = facts.receipted.get(receipt.server)
    return (
        facts.state == ChunkState.OPEN
        and known is not None
        and known < receipt.length <= min(facts.limit, CHUNK_BYTES)
        and receipt.epoch == facts.epoch
    )
