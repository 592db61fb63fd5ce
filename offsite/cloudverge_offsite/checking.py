"""Finds missing, changed and swapped objects in a target."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from cloudverge_offsite import wrongbackups
from cloudverge_offsite.catalog import SAMPLE_PERCENT, Catalog
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import Head, Piece, Stored, cover
from cloudverge_offsite.identities import Identity
from cloudverge_offsite.progress import Progress
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import Digest


@dataclass
class Findings:
    """The result of a check.

    ``faults`` maps the message about each fault to the backups that it harms. That list is empty if other objects have
    the lost bytes.
    """

    backups: int = 0
    read: int = 0  # the number of objects that were read
    faults: dict[str, list[str]] = field(default_factory=dict)
    damaged: set[str] = field(default_factory=set)  # objects that are there, but wrong
    # The heads, each with its objects that have, or may have, the bytes of another chunk (see ``wrongbackups``).
    heads: list[Head] = field(default_factory=list)


def read_back(
    encrypted: EncryptedTarget,
    catalog: Catalog,
    progress: Progress,
    *,
    everything: bool,
    percent: float = SAMPLE_PERCENT,
) -> tuple[int, list[str]]:
    """Read objects, and note the damaged ones in the catalog. Returns the number read, and the damaged names."""
    count, size, names = catalog.to_read(everything=everything, percent=percent)
    progress.begin("reading objects back", size)
    damaged = [name for name in names if not _is_good(encrypted, catalog, name, progress)]
    return count, damaged


def _is_good(encrypted: EncryptedTarget, catalog: Catalog, name: str, progress: Progress) -> bool:
    try:
        progress.add(len(encrypted.get(name)))
    except Damaged:
        catalog.note_read(name, is_good=False)
        return False
    catalog.note_read(name, is_good=True)
    return True


def check(encrypted: EncryptedTarget, catalog: Catalog, progress: Progress, *, everything: bool) -> Findings:
    """Read all heads and indexes, the newest metadata, and either all other objects or a sample of them.

    ``catalog`` must be empty.
    """
    heads, unreadable = encrypted.heads()
    found = Findings(len(heads) + len(unreadable))
    found.heads = heads if wrongbackups.are_examined(heads) else wrongbackups.find_wrong(encrypted, heads, {})
    found.faults = {fault.message: [name] for name, fault in unreadable.items()}
    for head in heads:
        catalog.add(_objects_of(encrypted, head))
    catalog.compare(encrypted.objects())
    found.read, damaged = read_back(encrypted, catalog, progress, everything=everything)
    found.damaged.update(damaged)
    for each in heads[-1].metadata if heads and not everything else ():
        _is_good(encrypted, catalog, each.name, progress)
    for head in heads:
        for each in _objects_of(encrypted, head, found):
            size = catalog.listed_size(each.name)
            if size != each.size or catalog.is_damaged(each.name):
                harmed = found.faults.setdefault(
                    encrypted.damage(each.name, is_missing=size is None).message, []
                )
                is_replaced = isinstance(each, Piece) and _is_replaced(catalog, each)
                if not is_replaced and head.name not in harmed:
                    harmed.append(head.name)
    return found


def _is_replaced(catalog: Catalog, lost: Piece) -> bool:
    identity = Identity(lost.born_us, lost.fingerprint, Digest(SpaceId(0), 0, ()))
    return not cover(lost.ranges, filter(identity.admits, catalog.pieces(lost.chunk)))[1]


def _objects_of(encrypted: EncryptedTarget, head: Head, found: Findings | None = None) -> Iterator[Stored]:
    yield from head.metadata
    try:
        yield from encrypted.index(head)
    except Damaged as fault:
        if found is not None:
            found.faults[fault.message] = [head.name]
