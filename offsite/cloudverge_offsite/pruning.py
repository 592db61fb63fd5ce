"""Deletes expired backups, and then the objects that no remaining backup needs.

A backup consists of a *head* and the *objects* that it names (see ``formats``). Backups share objects: if report.odt
has not changed since Monday, Friday's backup names the object that Monday's run has sent. Deleting Monday's backup must
leave that object. So pruning has three steps:

1. Collect the objects that the remaining backups name. If a head, or the index of a remaining backup, cannot be read,
stop: any object could belong to that backup. Also stop if backups would expire while the newest complete one has lost
an object, because an older backup may have the only copy of those bytes.
2. Delete the heads of the expired backups, and make that durable.
3. Delete all objects that were not collected.

Heads are deleted first, so a crash leaves only surplus objects, and never a listed backup that lacks some (I18).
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

AT_ONCE: Final = cap(50, tiny=2)  # objects that are deleted after each call of ``check_writer``


class Pruning:
    """Prunes one target. ``check_writer`` raises if this cluster may not change the target any more."""

    def __init__(
        self, encrypted: EncryptedTarget, catalog: Catalog, check_writer: Callable[[], None]
    ) -> None:
        self._encrypted, self._catalog, self._check_writer = encrypted, catalog, check_writer

    def run(self, rules: Mapping[str, int] | None, *, spare_contents: bool) -> list[Head]:
        """Prune, and return the deleted backups. Without ``rules``, no backup expires.

        ``spare_contents`` keeps the file contents that an interrupted run has sent, so that the next run need not send
        them again.
        """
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
        """The objects that these backups name.

        With ``must_be_whole``, raise if the newest complete backup has a missing or damaged object, because older
        backups are about to be deleted in its favour.
        """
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
