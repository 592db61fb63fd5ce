"""Deletes expired backups, and then the objects that no other one needs.

Heads go first, so a backup that is listed is always whole. Nothing is deleted unless all that stays can be read.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from cloudverge_host.caps import cap
from cloudverge_offsite import formats, keeping
from cloudverge_offsite.catalog import Catalog
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import Head, Stored
from cloudverge_protocol.errors import ChunkFault, Code

AT_ONCE: Final = cap(50, tiny=2)  # deletions after one check of the writer


class Pruning:
    """``check_writer`` raises if this cluster may not change the target any more."""

    def __init__(
        self, encrypted: EncryptedTarget, catalog: Catalog, check_writer: Callable[[], None]
    ) -> None:
        self._encrypted, self._catalog, self._check_writer = encrypted, catalog, check_writer

    def run(self, rules: Mapping[str, int] | None, *, spare_contents: bool) -> list[Head]:
        """Returns the deleted backups. Without rules, all stay. ``spare_contents``: for a run that will continue."""
        encrypted = self._encrypted
        heads, faults = encrypted.heads()
        for name, fault in faults.items():
            raise self._stopped(name, fault)
        expired = keeping.expired(heads, rules) if rules else []
        self._catalog.compare(encrypted.objects())
        kept = [head for head in heads if head not in expired]
        self._catalog.name_only(self._objects_of(kept, must_be_whole=bool(expired)))
        for head in expired:
            self._check_writer()
            encrypted.target.delete(f"{formats.HEADS}/{head.name}")
        encrypted.target.flush()
        unneeded = self._catalog.unneeded(spare_contents=spare_contents)
        while names := list(islice(unneeded, AT_ONCE)):
            self._check_writer()
            for name in names:
                self._catalog.forget(name)
                encrypted.target.delete(formats.path_of(name))
        return expired

    def _objects_of(self, heads: Sequence[Head], *, must_be_whole: bool) -> Iterator[Stored]:
        """``must_be_whole``: the newest complete backup, because older ones are given up for it."""
        newest = next((head for head in reversed(heads) if head.is_complete), None)
        if must_be_whole and newest is not None:
            for each in self._named([newest]):
                size = self._catalog.listed_size(each.name)
                if size != each.size or self._catalog.is_damaged(each.name):
                    fault = self._encrypted.damage(each.name, is_missing=size is None)
                    raise ChunkFault(
                        Code.DAMAGED,
                        f"no old backup was deleted, because the newest one needs an object that is lost: "
                        f"{fault.message}. Run cv offsite run",
                    )
        return self._named(heads)

    def _named(self, heads: Sequence[Head]) -> Iterator[Stored]:
        for head in heads:
            try:
                yield from (*head.metadata, *head.index)
                yield from self._encrypted.index(head)
            except Damaged as fault:
                raise self._stopped(head.name, fault) from None

    def _stopped(self, name: str, fault: Damaged) -> ChunkFault:
        return ChunkFault(
            Code.DAMAGED,
            f"no old backup was deleted, because it is not known what the backup {name} needs: {fault.message}. Put "
            f"that file back, or give this backup up by deleting {self._encrypted.location}/{formats.HEADS}/{name}",
        )
