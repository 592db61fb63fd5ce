"""Finds backups of earlier releases that list another chunk's bytes for a file.

Suppose that a backup has sent chunk 7, and the cluster's database is then rolled back. An earlier release gave the id 7
to a new chunk. Its next backup found objects for chunk 7 in the target, and listed them instead of sending the new
bytes. Such an object is *wrong* in the later backup. It is recognized by the time at which chunk 7 was allocated
(``born_us``), which differs from that in the first backup that listed the object.

If a backup run has only found that the cluster has other bytes than an object, the object is *disputed*. The cluster's
bytes may be the wrong ones, because an earlier release can have taken them from a restore or a bucket. Each backup then
keeps its own version, and the operator decides.
"""

import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cloudverge_embedded.backup.folders import DUMP
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import Head, Piece
from cloudverge_offsite.identities import Identities, has_no_digest
from cloudverge_offsite.tables import Dump, scratch_database
from cloudverge_protocol.plurals import count_in_words

_SCHEMA: Final = "create table first (name text primary key, born integer) without rowid;"


def are_examined(heads: Sequence[Head]) -> bool:
    """Whether the heads already record all wrong objects, so that ``find_wrong`` need not look for them.

    That is so if the newest head has a serial ``number``, which earlier releases did not write. The first run that
    wrote one has examined all older backups, and each later head repeats its findings.
    """
    return not heads or bool(heads[-1].number)


def find_wrong(
    encrypted: EncryptedTarget,
    heads: Sequence[Head],
    refuted: Mapping[str, int],
    undecided: Collection[str] = (),
) -> list[Head]:
    """Returns ``heads``, the oldest first, with their wrong and disputed objects. This may read the metadata of each.

    ``refuted``: by the name of an object, the ``born_us`` of a chunk whose bytes it does not have. ``undecided``: the
    objects of chunks whose copies in the cluster differ.
    """
    found = []
    with closing(scratch_database(_SCHEMA)) as first:
        for head in heads:
            wrong, disputed = set(head.wrong_objects), set(head.disputed_objects)
            with suppress(Damaged):  # ``cv offsite check`` reports this damage
                for piece, is_proven in _pieces_with_births(encrypted, head):
                    first.execute("insert or ignore into first values (?, ?)", (piece.name, piece.born_us))
                    (born_us,) = first.execute(
                        "select born from first where name = ?", (piece.name,)
                    ).fetchone()
                    if not is_proven and born_us != piece.born_us:
                        wrong.add(piece.name)
                    elif piece.name in undecided or (
                        refuted.get(piece.name) == born_us and (not is_proven or has_no_digest(piece))
                    ):
                        disputed.add(piece.name)
            found.append(
                replace(
                    head, wrong_objects=tuple(sorted(wrong)), disputed_objects=tuple(sorted(disputed - wrong))
                )
            )
    return found


def without_disputes(head: Head, confirmed: Collection[str]) -> Head:
    """The head without the ``confirmed`` objects among its disputed ones, because these have turned out right."""
    return replace(
        head, disputed_objects=tuple(each for each in head.disputed_objects if each not in confirmed)
    )


def right_pieces(encrypted: EncryptedTarget, head: Head) -> Iterator[Piece]:
    """The pieces of a backup, each with the ``born_us`` of its chunk, except wrong and disputed ones.

    Raises Damaged.
    """
    wrong = {*head.wrong_objects, *head.disputed_objects}
    return (piece for piece, _ in _pieces_with_births(encrypted, head) if piece.name not in wrong)


def in_words(head: Head) -> str:
    """What is wrong with a backup."""
    if not head.wrong_objects:
        return dispute_in_words(head)
    return (
        f"the backup {head.name} has the bytes of other files in {count_in_words(len(head.wrong_objects), 'object')}, "
        "because the cluster had been rolled back or copied. These are never used; cv export --at names the files"
    )


def dispute_in_words(head: Head) -> str:
    """What is in doubt in a backup."""
    return (
        f"the backup {head.name} has {count_in_words(len(head.disputed_objects), 'object')} for which the cluster had "
        "other bytes, because it had been rolled back or copied. It is not known which are right: compare the files "
        f"of cv export --at {head.name} with those in a mount"
    )


def _pieces_with_births(encrypted: EncryptedTarget, head: Head) -> Iterator[tuple[Piece, bool]]:
    """Yield each piece of a backup with the ``born_us`` of its chunk, and whether that value is proven.

    It is proven if the index has it, because the bytes were then read from that chunk. Otherwise it is taken from the
    backup's dump.
    """
    if all(piece.born_us for piece in encrypted.index(head)):
        yield from ((piece, True) for piece in encrypted.index(head))
        return
    with _identities(encrypted, head) as identities:
        for piece in encrypted.index(head):
            if piece.born_us:
                yield piece, True
            elif (identity := identities.get(piece.chunk)) is not None:
                yield replace(piece, born_us=identity.born_us), False


@contextmanager
def _identities(encrypted: EncryptedTarget, head: Head) -> Iterator[Identities]:
    with tempfile.TemporaryDirectory(prefix="cloudverge-") as folder:
        encrypted.unpack_metadata(head, Path(folder))
        identities = Identities(Dump(Path(folder) / DUMP))
    with closing(identities):
        yield identities
