"""Makes one off-site backup. ``formats`` explains the terms head, object, piece and index.

A run has these steps:

1. Check that the target belongs to this cluster, and read some of its objects back to find damage.
2. Make a metadata backup. Its dump tells which bytes of chunks the backup needs.
3. Verify that the target's objects for these chunks have the right bytes (``confirming``). Stored bytes never change
(I4), so an object that was verified stays right.
4. Send the bytes that the target lacks, then the index and the metadata backup.
5. Write the head. Only this makes the backup exist, so an interrupted run leaves no partial backup (I18).
6. If the backup is complete, prune the target.

Suppose that Ann deletes and purges report.odt after step 2. The backup still needs its bytes. So the metadata backup
has a backup hold (a row in ``meta.backups``), which keeps them from being cleaned, and which the run renews.
"""

import asyncio
import shutil
import tarfile
import time
from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cloudverge_embedded.backup.folders import DUMP, Info, OffsiteFiles, load_info
from cloudverge_embedded.backup.make import client_binaries, make_backup
from cloudverge_embedded.backup.samebucket import backups_share_a_bucket
from cloudverge_embedded.diskspace import check_room_for_backup
from cloudverge_embedded.settings import Settings
from cloudverge_host.clusterfolder import Folder
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_offsite import formats, keeping, wrongbackups
from cloudverge_offsite.catalog import Catalog
from cloudverge_offsite.checking import read_back
from cloudverge_offsite.clusterreader import ClusterReader
from cloudverge_offsite.config import Config, shares_a_disk, stored_key
from cloudverge_offsite.confirming import confirm, doubtful_pieces, usable_pieces
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import PARTIAL_MAX, Head, Piece, Stored, cover
from cloudverge_offsite.identities import has_no_digest
from cloudverge_offsite.namespace import NAMED_MAX, files_with, partial_files, paths_of
from cloudverge_offsite.needs import Need, Needs
from cloudverge_offsite.progress import Progress
from cloudverge_offsite.pruning import Pruning
from cloudverge_offsite.record import HOLD_S, Record, opened
from cloudverge_offsite.tables import Dump
from cloudverge_offsite.targets import S3, Limited, open_target
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Refused, file_error
from cloudverge_protocol.ids import PROTOCOL_VERSION, ChunkId, SpaceId
from cloudverge_protocol.messages import Hello, Place
from cloudverge_protocol.plurals import count_in_words
from cloudverge_protocol.ranges import Range, common, portions, size_of, whole_pages
from cloudverge_wire.listen import client_tls

AT_ONCE: Final = 3  # objects that are transferred at the same time
INTERRUPTED: Final = "it was interrupted"
ALIVE_EVERY_S: Final = 10.0
SMALLEST_OBJECT_BYTES: Final = 1024 * 1024
# With a rate limit, objects are made so small that each takes about this long to send.
BURST_S: Final = 4


@dataclass
class Outcome:
    """A backup that was made. ``faults``: damage found in the target. ``trouble``: why the run counts as failed."""

    head: Head
    faults: list[str]
    lacking_files: list[str] = field(default_factory=list)
    pruned: list[Head] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    trouble: str = ""


class Writing:
    """The cluster's right to change its target. The lock of ``Record`` is held as long as this object is in use."""

    def __init__(self, record: Record, encrypted: EncryptedTarget, catalog: Catalog) -> None:
        self.record, self.encrypted, self.catalog = record, encrypted, catalog

    async def check(self) -> None:
        """Raise unless the target is there, and belongs to this cluster."""
        own, location = await self.record.writer(), self.encrypted.location
        try:
            known = await asyncio.to_thread(self.encrypted.writer)
        except Damaged as fault:
            await asyncio.to_thread(self.encrypted.check_key)
            raise ChunkFault(
                Code.DAMAGED, f"{fault.message}: cv offsite set --take-over writes it again"
            ) from None
        await self.record.check_mark(known.mark)
        if not known.is_same(own):
            raise Refused(
                Code.BUSY,
                f"backups are paused, because {location} belongs to another copy of this cluster, or to its state "
                "before a restore. If no other copy is in use, run cv offsite set --take-over",
            )

    async def leave_mark(self) -> None:
        """Call ``check``, then store a new database mark in the target, by which a later rollback is noticed."""
        await self.check()
        await asyncio.to_thread(self.encrypted.renew_writer, await self.record.marked_writer())

    async def prune(self, rules: dict[str, int] | None, *, spare_contents: bool) -> list[Head]:
        """Delete the backups that ``rules`` do not keep, and unneeded objects. See ``Pruning.run``."""
        loop = asyncio.get_running_loop()
        pruning = Pruning(
            self.encrypted,
            self.catalog,
            lambda: asyncio.run_coroutine_threadsafe(self.check(), loop).result(),
        )
        return await asyncio.to_thread(pruning.run, rules, spare_contents=spare_contents)


@asynccontextmanager
async def writing(folder: Folder, config: Config) -> AsyncIterator[Writing]:
    """Take the lock that allows one process at a time to change the target. This does not contact the target yet."""
    files, key = OffsiteFiles(folder), stored_key(folder)
    if key is None:
        raise Refused(
            Code.NOT_FOUND, f"{files.key} is missing: run cv offsite set --key-file FILE with your copy"
        )
    target = open_target(config.address)
    async with opened(folder) as record:
        files.state.mkdir(mode=0o700, exist_ok=True)
        with closing(Catalog(files.catalog)) as catalog:
            yield Writing(
                record,
                EncryptedTarget(Limited(target, config.limit) if config.limit else target, key),
                catalog,
            )


class Backup:
    """One run of a backup.

    With ``yields``, the dump of the database is slowed down so that it does not delay mounts.
    """

    def __init__(
        self,
        folder: Folder,
        settings: Settings,
        config: Config,
        writer: Writing,
        progress: Progress,
        yields: bool,
    ) -> None:
        self._folder, self._settings, self._config, self._files = (
            folder,
            settings,
            config,
            OffsiteFiles(folder),
        )
        self._writing, self._progress, self._yields = writer, progress, yields
        self._record, self._encrypted, self._catalog = writer.record, writer.encrypted, writer.catalog
        wanted_bytes = max(
            SMALLEST_OBJECT_BYTES, config.limit * BURST_S if config.limit else formats.OBJECT_BYTES
        )
        self._object_bytes = min(formats.OBJECT_BYTES, wanted_bytes)
        self._hold = ""  # the name of the metadata backup, and so of its backup hold
        self._sent_bytes = self._wanted_bytes = self._content_bytes = 0
        self._lacking: dict[int, list[Range]] = {}
        self._undecided: dict[int, list[Range]] = {}  # the used bytes of chunks whose copies differ
        # The objects with the bytes in ``_undecided``. They are *disputed*: it is not known whether they are right.
        self._disputed: list[str] = []
        self._doubted: set[str] = set()  # the disputed objects of older backups
        # The objects in ``_doubted`` that have turned out right, because the cluster's copies agree with them.
        self._confirmed: set[str] = set()

    async def run(self) -> Outcome:
        """Make the backup, or raise CloudVergeError. In both cases, the result is recorded in the database."""
        state, trouble = await self._record.state(), INTERRUPTED
        await self._record.running("", 0, 0)
        alive = asyncio.create_task(self._stay_alive())
        try:
            outcome = await self._run(
                was_cut=state is not None and state.was_cut,
                continues=state is not None and (state.was_killed or state.trouble == INTERRUPTED),
            )
            trouble = outcome.trouble
            return outcome
        except (CloudVergeError, OSError) as error:
            trouble = (error if isinstance(error, CloudVergeError) else file_error(error)).message
            raise
        finally:
            alive.cancel()
            shutil.rmtree(self._files.work, ignore_errors=True)
            with suppress(CloudVergeError):  # the first error is the one to report
                await self._record.ended(self._hold, trouble)

    async def _stay_alive(self) -> None:
        # If the database is lost, the run itself fails before it writes a head.
        with suppress(CloudVergeError):
            while True:
                await asyncio.sleep(ALIVE_EVERY_S)
                await self._record.running(self._hold, self._sent_bytes, self._wanted_bytes)

    async def _run(self, *, was_cut: bool, continues: bool) -> Outcome:
        await self._writing.check()
        # Delete the metadata that failed runs have left, or the target would fill up with it.
        if was_cut:
            with suppress(ChunkFault):  # the pruning after the backup reports this damage
                await self._writing.prune(None, spare_contents=True)
        await self._writing.leave_mark()
        # A run that continues an interrupted one reads nothing back. That can take longer than the machine stays on,
        # and then no run would ever get as far as making a backup.
        faults = await asyncio.to_thread(self._look_at_target, 0.0 if continues else self._config.read_back)
        self._progress.begin("reading the database")
        # Find the chunks whose copies differ, with no digest to tell which is right. Ask before the dump as well as
        # after it: a chunk can get its digest in between. The second query then omits it, though the dump lacks that
        # digest.
        undecided = await self._record.undecided_chunks()
        made, dump = await asyncio.to_thread(self._back_up_metadata)
        with closing(await asyncio.to_thread(Needs, dump)) as needs:
            async with self._reader() as reader:
                faults += await self._confirm_contents(needs, reader)
                await self._send_contents(needs, reader)
            self._progress.begin("sending the metadata")
            pieces = self._index(needs, undecided | await self._record.undecided_chunks())
            index = await asyncio.to_thread(self._send_all, formats.encode_index(pieces))
        metadata = await asyncio.to_thread(self._send_all, _archive_of(made, self._object_bytes))
        older, wrong = await asyncio.to_thread(self._older_backups)
        partial = await asyncio.to_thread(partial_files, dump)
        outcome = Outcome(
            await self._finish(load_info(made), metadata, index, older, partial), faults + wrong
        )
        outcome.warnings = await asyncio.to_thread(_upload_warnings, dump, partial)
        if not outcome.head.is_complete:
            await asyncio.to_thread(self._name_doubts, outcome, dump)
            return outcome
        await self._record.completed(
            outcome.head.taken_at_s, shares_a_disk(self._folder, self._config.address)
        )
        await self._record.note_same_bucket(backups_share_a_bucket(self._folder))
        try:
            self._progress.begin("deleting old backups")
            outcome.pruned = await self._writing.prune(self._config.keep, spare_contents=False)
        except CloudVergeError as error:
            outcome.trouble = error.message
        if wrong and not outcome.trouble:
            outcome.trouble = (
                f"older backups in {self._encrypted.location} have wrong or disputed contents ({len(wrong)}): "
                "cv offsite list marks them. The new backup is complete, with the bytes that the cluster has"
            )
        if faults and not outcome.trouble:
            outcome.trouble = (
                f"files in {self._encrypted.location} were missing or damaged ({len(faults)}). The new backup is "
                "complete without them. Run cv offsite check --all, and replace that disk if it happens again"
            )
        return outcome

    def _name_doubts(self, outcome: Outcome, dump: Dump) -> None:
        count, outcome.lacking_files = files_with(dump, self._lacking or self._undecided)
        why = (
            "cannot be read from any storage server. Start those that are away (cv nodes). If none is, get the files "
            "from an older backup (cv export --at), then purge them in the cluster, save them anew"
            if self._lacking
            else "can be wrong, because the copies in the cluster differ. Remove the wrong ones (see cv fsck)"
        )
        outcome.trouble = (
            f"the backup {outcome.head.name} is incomplete: {count_in_words(count, 'file')} {why}, and run it again. "
            "No old backup was deleted"
        )

    def _look_at_target(self, percent: float) -> list[str]:
        """Bring the catalog up to date, and read some objects back. Returns messages about newly found damage."""
        encrypted, catalog, faults = self._encrypted, self._catalog, list[str]()
        catalog.compare(encrypted.objects())
        heads = encrypted.heads()[0]
        self._doubted = {name for head in heads for name in head.disputed_objects}
        for head in reversed(heads):
            try:
                for part in (
                    head.metadata,
                    *(encrypted.pieces_in(each.name) for each in head.index),
                ):
                    sizes = {each: catalog.listed_size(each.name) for each in part}
                    catalog.add(each for each, size in sizes.items() if size == each.size)
                    lost = ((each.name, size) for each, size in sizes.items() if size != each.size)
                    faults += [encrypted.damage(name, is_missing=size is None).message for name, size in lost]
                break
            except Damaged:
                continue  # try the next older backup; pruning reports this damage
        _, damaged = read_back(encrypted, catalog, self._progress, everything=False, percent=percent)
        return faults + [encrypted.damage(name).message for name in damaged]

    def _older_backups(self) -> tuple[list[Head], list[str]]:
        """Returns the heads of the older backups, with their wrong and disputed objects (see ``wrongbackups``).

        The second result has a message about each backup in which this run has found something new.
        """
        known, refuted = self._encrypted.heads()[0], self._catalog.newly_refuted()
        known = [wrongbackups.without_disputes(head, self._confirmed) for head in known]
        undecided = set(self._disputed).difference(*(each.disputed_objects for each in known))
        if wrongbackups.are_examined(known) and not refuted and not undecided:
            return known, []
        self._progress.begin("examining the older backups")
        found = wrongbackups.find_wrong(self._encrypted, known, refuted, undecided)
        return found, [
            wrongbackups.in_words(new) for old, new in zip(known, found, strict=True) if new != old
        ]

    def _back_up_metadata(self) -> tuple[Path, Dump]:
        folder, settings, work = self._folder, self._settings, self._files.work
        shutil.rmtree(work, ignore_errors=True)
        made = make_backup(folder, settings, work, HOLD_S / 86_400, automatic=False, yields=self._yields)
        self._hold = made.name
        return made, Dump(made / DUMP, client_binaries(folder, settings))

    # --- contents ---

    def _to_send(self, needs: Needs) -> Iterator[tuple[Need, list[Range]]]:
        for need in needs:
            pieces = _without_purged(usable_pieces(self._catalog, need), need)
            _, lacking = cover(need.ranges, pieces, only_dense=True)
            # Send whole pages of 4 KiB, so that the loss of one piece leaves no partial page.
            pages = whole_pages(_if_used(lacking, need))
            for ranges in portions(common(pages, need.ranges), self._object_bytes):
                yield need, ranges

    @asynccontextmanager
    async def _reader(self) -> AsyncIterator[ClusterReader]:
        cluster = self._settings.cluster
        desk = TicketDesk(await self._record.signing_key(), cluster)
        tls = client_tls(self._folder.ca_certificate) if self._settings.tls else None
        links = Links(
            lambda: Hello(PROTOCOL_VERSION, desk.own("metaserver", time.time()), cluster),
            tls,
            is_admitted=lambda server: False,
        )

        async def locate(space: SpaceId, chunk: ChunkId) -> Collection[Place]:
            desk.use(await self._record.signing_key())  # the signing key can change during a backup
            return await self._record.places(space, chunk)

        with closing(links):
            yield ClusterReader(links, desk, locate)

    async def _confirm_contents(self, needs: Needs, reader: ClusterReader) -> list[str]:
        """Compare with the cluster those pieces in the target that are not yet proven to have the right bytes.

        Returns messages about the damaged objects among them.
        """
        catalog, faults = self._catalog, list[str]()
        size = await asyncio.to_thread(
            lambda: sum(piece.size for _, piece in doubtful_pieces(catalog, needs))
        )
        if not size:
            return []
        self._progress.begin("comparing the target with the cluster", size)
        todo = doubtful_pieces(catalog, needs)

        async def compare() -> None:
            for need, piece in todo:
                if fault := await confirm(self._encrypted, catalog, reader, need, piece):
                    faults.append(fault)
                self._progress.add(piece.size)

        await _several_times_at_once(compare)
        return faults

    async def _send_contents(self, needs: Needs, reader: ClusterReader) -> None:
        self._wanted_bytes = await asyncio.to_thread(
            lambda: sum(size_of(ranges) for _, ranges in self._to_send(needs))
        )
        self._progress.begin("sending contents", self._wanted_bytes)
        todo = self._to_send(needs)

        async def send() -> None:
            for need, ranges in todo:
                found, data = await reader.read(need, ranges)
                if found:
                    await asyncio.to_thread(self._send_piece, need, found, data)
                self._progress.add(size_of(ranges))

        await _several_times_at_once(send)

    def _send_piece(self, need: Need, ranges: list[Range], data: bytes) -> None:
        stored = self._put(data)
        origin = need.identity.born_us, need.identity.fingerprint
        self._catalog.add([Piece(stored.name, stored.size, need.chunk, tuple(ranges), *origin)])
        self._sent_bytes += stored.size

    def _index(self, needs: Needs, undecided: Collection[int]) -> Iterator[Piece]:
        for need in needs:
            usable = usable_pieces(self._catalog, need)
            pieces, lacking = cover(need.ranges, _without_purged(usable, need))
            # A piece with purged bytes is listed only if it has the last copy of bytes that a file needs.
            last_copies, lacking = cover(common(lacking, need.used), usable)
            pieces += last_copies
            self._content_bytes += size_of(need.ranges)
            if lacking:
                self._lacking[need.chunk] = lacking
            if need.chunk in undecided:
                self._undecided[need.chunk] = need.used
                self._disputed += [piece.name for piece in pieces]
            else:
                self._confirmed |= self._doubted.intersection(
                    piece.name
                    for piece in pieces
                    if need.identity.vouches_for(piece) and not has_no_digest(piece)
                )
            yield from pieces

    def _put(self, data: bytes) -> Stored:
        if not (location := self._config.address.location).startswith(S3):
            check_room_for_backup(self._folder, Path(location), AT_ONCE * len(data))
        return self._encrypted.put(data)

    def _send_all(self, parts: Iterator[bytes]) -> tuple[Stored, ...]:
        stored = tuple(map(self._put, parts))
        self._sent_bytes += sum(each.size for each in stored)
        return stored

    async def _finish(
        self,
        info: Info,
        metadata: tuple[Stored, ...],
        index: tuple[Stored, ...],
        older: list[Head],
        partial: list[tuple[int, int]],
    ) -> Head:
        taken, at_s = await asyncio.to_thread(self._encrypted.names), info.taken_at_s
        while formats.head_name(at_s) in taken:
            at_s += 1
        last, clock_s = older[-1] if older else None, await self._record.clock_s()
        disputed = {each.name: each.disputed_objects for each in older}
        disputed[formats.head_name(at_s)] = tuple(self._disputed)
        # If an older head lists a backup as disputed, list it here, too, even without objects. The newest entry counts,
        # so an empty one ends the dispute.
        named = {name for each in older for name in each.disputed_backups}
        head = Head(
            formats.FORMAT, formats.head_name(at_s), info.cluster, info.taken_at_s, info.software, metadata, index,
            self._content_bytes, self._sent_bytes, sum(map(size_of, self._lacking.values())),
            number=1 + max((each.number for each in older), default=0),
            follows=tuple(each.name for each in older if not each.number),
            clock_s=clock_s, counted_s=keeping.counted_time(last, info.taken_at_s, clock_s),
            wrong_backups={each.name: each.wrong_objects for each in older if each.wrong_objects},
            disputed_backups={name: objects for name, objects in disputed.items() if objects or name in named},
            partial_files=tuple(partial),
        )  # fmt: skip
        # Store a second database mark. A snapshot of the machine from during this run has the first one, so a rollback
        # to that snapshot would not be noticed.
        await self._writing.leave_mark()
        await asyncio.to_thread(self._encrypted.put_head, head)
        self._catalog.note_reported()
        self._files.last_backup.touch()
        return replace(head, disputed_objects=tuple(self._disputed))


def _upload_warnings(dump: Dump, partial: list[tuple[int, int]]) -> list[str]:
    """Warnings about the files that devices are still uploading.

    These do not make the run fail, because one sleeping device would then stop all backups.
    """
    named = partial[:NAMED_MAX]
    warnings = [
        f"{path} is in this backup only in part, or mixed with old bytes, because a device is still uploading it: "
        "run cv sync there, and then cv offsite run"
        for path in (paths_of(dump, dict.fromkeys(named, True)) if named else ())
    ]
    if len(partial) >= PARTIAL_MAX:
        warnings.append(
            f"at least {PARTIAL_MAX} files are still being uploaded, so no older complete backup is deleted: "
            "run cv sync on the devices that have them"
        )
    elif len(partial) > NAMED_MAX:
        warnings.append(
            f"{count_in_words(len(partial) - NAMED_MAX, 'more file is', 'more files are')} "
            "in this backup only in part"
        )
    return warnings


async def _several_times_at_once(work: Callable[[], Coroutine[None, None, None]]) -> None:
    tasks = [asyncio.create_task(work()) for _ in range(AT_ONCE)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _archive_of(folder: Path, part_bytes: int) -> Iterator[bytes]:
    """A tar archive of a folder, in parts."""
    path = folder.with_name("archive.tar")
    with tarfile.open(path, "w") as tar:
        for each in sorted(folder.iterdir()):
            tar.add(each, each.name)
    with path.open("rb") as file:
        while part := file.read(part_bytes):
            yield part


def back_up(folder: Folder, settings: Settings, config: Config, *, yields: bool) -> Outcome:
    """Make a backup of a running cluster, and prune the target."""

    async def run(progress: Progress) -> Outcome:
        async with writing(folder, config) as writer:
            return await Backup(folder, settings, config, writer, progress, yields).run()

    with Progress() as progress:
        return asyncio.run(run(progress))


def _without_purged(pieces: list[Piece], need: Need) -> list[Piece]:
    """The pieces that have no purged bytes. The others are sent anew, so that pruning can delete them."""
    return [piece for piece in pieces if not common(piece.ranges, need.purged)]


def _if_used(ranges: list[Range], need: Need) -> list[Range]:
    """The ranges among ``ranges`` that contain at least one byte of a file."""
    used = common(ranges, need.used)
    return [
        each for each in ranges if (at := bisect_left(used, (each[0],))) < len(used) and used[at][0] < each[1]
    ]
