"""A target with its recovery key: everything is encrypted on the way in, and authenticated on the way out.

Files are encrypted with the tool age, which proves that a file is unchanged, but not who made it. So each head contains
a hash of the secret key, which a forger does not know. The head and its index name each *object* (a file with contents
or metadata) by the hash of its age header, so objects cannot be forged or swapped either
(docs/decisions/0022-offsite-backups.md).
"""

import hmac
import io
import re
import tarfile
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
import pyrage

from cloudverge_offsite import formats
from cloudverge_offsite.formats import Head, Piece, Stored, Writer
from cloudverge_offsite.targets import Target
from cloudverge_protocol.errors import ChunkFault, Code, Denied, ProtocolFault, Refused

_KEY: Final = re.compile(r"AGESECRETKEY1([0-9A-Z]{58})")


class Damaged(ChunkFault):
    """A file in the target is missing, changed, or in the place of another one."""

    def __init__(self, location: str, path: str, *, is_missing: bool = False) -> None:
        super().__init__(Code.DAMAGED, f"{location}/{path} is {'missing' if is_missing else 'damaged'}")


class RecoveryKey:
    """The recovery key, which is an age *identity* (a private key). Its public key is stored nowhere."""

    def __init__(self, text: str | None = None) -> None:
        """A new key, or the one in a text, whatever its case, blanks and line breaks. Raises Refused."""
        found = _KEY.search(re.sub(r"[\W_]", "", text or "").upper())
        try:
            self._identity = (
                pyrage.x25519.Identity.generate()
                if text is None
                else pyrage.x25519.Identity.from_str(f"AGE-SECRET-KEY-1{found[1] if found else ''}")
            )
        except pyrage.IdentityError:
            raise Refused(
                Code.INVALID,
                "this is no recovery key, or it has a typing error: a key is AGE-SECRET-KEY-1 and 58 more characters",
            ) from None
        self.text = str(self._identity)
        self.proof = sha256(self.text.encode()).hexdigest()

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt bytes to an age file."""
        return bytes(pyrage.encrypt(data, [self._identity.to_public()]))

    def decrypt(self, encrypted: bytes) -> bytes | None:
        """The contents of an age file, or None if it is damaged or was encrypted for another key."""
        # Refuse an overlong header first: the time that age takes grows with the square of the header's length.
        if not formats.name_of(encrypted):
            return None
        try:
            return bytes(pyrage.decrypt(encrypted, [self._identity]))
        except pyrage.DecryptError, OSError:
            return None


class EncryptedTarget:
    """Reads and writes the encrypted files of a target. Reads can raise ``Damaged``. Any thread may use it."""

    def __init__(self, target: Target, key: RecoveryKey) -> None:
        self.target, self.location, self._key = target, target.location, key

    def check_key(self) -> None:
        """Raise unless the target has heads or a ``Writer`` record, and the key opens one of them."""
        is_used = False
        for path in self._records():
            if (encrypted := self.target.get(path)) is not None:
                if self._key.decrypt(encrypted) is not None:
                    return
                is_used = True
        if is_used:
            raise Denied(
                Code.FORBIDDEN,
                f"this recovery key does not open {self.location}: use the one that cv offsite set gave for it",
            )
        raise Refused(
            Code.NOT_FOUND,
            f"there is no off-site backup in {self.location}: check the address, and that its disk is plugged in",
        )

    def _records(self) -> Iterator[str]:
        yield formats.WRITER
        yield from (f"{formats.HEADS}/{name}" for name in reversed(self.names()))

    # --- objects ---

    def put(self, data: bytes) -> Stored:
        """Store an object under a new name."""
        encrypted = self._key.encrypt(data)
        stored = Stored(formats.name_of(encrypted), len(encrypted))
        self.target.put(formats.path_of(stored.name), encrypted)
        return stored

    def get(self, name: str) -> bytes:
        """The contents of an object."""
        encrypted = self.target.get(formats.path_of(name))
        data = self._key.decrypt(encrypted) if encrypted and formats.name_of(encrypted) == name else None
        if data is None:
            raise self.damage(name, is_missing=encrypted is None)
        return data

    def damage(self, name: str, *, is_missing: bool = False) -> Damaged:
        """The error to raise or report for a damaged or missing object."""
        return Damaged(self.location, formats.path_of(name), is_missing=is_missing)

    def objects(self) -> Iterator[tuple[str, int]]:
        """The names and sizes of all objects."""
        return (each for each in self.target.list(formats.DATA) if formats.OBJECT_NAME.fullmatch(each[0]))

    # --- backups ---

    def names(self) -> list[str]:
        """The names of all backups, by date. A date can be wrong, so use ``heads`` for the true order."""
        return sorted(
            name for name, _ in self.target.list(formats.HEADS) if formats.HEAD_NAME.fullmatch(name)
        )

    def head(self, name: str) -> Head:
        """The description of a backup."""
        head = self._record(f"{formats.HEADS}/{name}", Head)
        if head.name != name:
            raise Damaged(self.location, f"{formats.HEADS}/{name}")
        return head

    def heads(self) -> tuple[list[Head], dict[str, Damaged]]:
        """Returns the readable heads, the oldest first, and the errors of the unreadable ones by name."""
        heads, faults = [], {}
        for name in self.names():
            try:
                heads.append(self.head(name))
            except Damaged as fault:
                faults[name] = fault
        return formats.in_order(heads), faults

    def put_head(self, head: Head) -> None:
        """Make all objects durable, and then write the head, with which the backup exists."""
        self.target.flush()
        self._put_record(f"{formats.HEADS}/{head.name}", head)

    def index(self, head: Head) -> Iterator[Piece]:
        """The objects with the contents of a backup."""
        for part in head.index:
            yield from self.pieces_in(part.name)

    def pieces_in(self, name: str) -> list[Piece]:
        """The pieces that one object of an index lists. Raises Damaged."""
        data = self.get(name)
        try:
            return formats.decode_index(data)
        except ValueError:
            raise self.damage(name) from None

    def unpack_metadata(self, head: Head, folder: Path) -> None:
        """Write the files of the metadata backup that ``head`` names into an empty folder.

        All parts are verified before any file is unpacked.
        """
        archive = folder / "archive.tar"
        with archive.open("wb") as file:
            for part in head.metadata:
                file.write(self.get(part.name))
        with tarfile.open(archive) as tar:
            for member in tar:
                path = folder / member.name
                if member.isfile() and path.resolve().is_relative_to(folder.resolve()):
                    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                    with path.open("wb") as file, tar.extractfile(member) or io.BytesIO() as source:
                        while data := source.read(formats.OBJECT_BYTES):
                            file.write(data)
        archive.unlink()

    # --- the writer ---

    def writer(self) -> Writer:
        """Read the record that says which cluster may change the target."""
        return msgspec.structs.replace(self._record(formats.WRITER, Writer), proof="")

    def put_writer(self, writer: Writer) -> None:
        """Give the target to a cluster."""
        self._put_record(formats.WRITER, writer)
        self.target.put(formats.NOTE, formats.NOTE_TEXT)
        self.target.flush()

    def renew_writer(self, writer: Writer) -> None:
        """Store the ``Writer`` record of the same cluster again, with a new database mark."""
        self._put_record(formats.WRITER, writer)

    def _record[T: (Head, Writer)](self, path: str, kind: type[T]) -> T:
        encrypted = self.target.get(path)
        try:
            fields = msgspec.json.decode(self._key.decrypt(encrypted or b"") or b"", type=dict[str, object])
            if not hmac.compare_digest(str(fields.get("proof")).encode(), self._key.proof.encode()):
                raise Damaged(self.location, path)
            if fields.get("format", formats.FORMAT) != formats.FORMAT:
                raise ProtocolFault(
                    Code.VERSION, f"{self.location}/{path} was made by a newer CloudVerge: upgrade this one"
                )
            return msgspec.convert(fields, kind)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            raise Damaged(self.location, path, is_missing=encrypted is None) from None

    def _put_record[T: (Head, Writer)](self, path: str, record: T) -> None:
        proven = msgspec.structs.replace(record, proof=self._key.proof)
        self.target.put(path, self._key.encrypt(msgspec.json.encode(proven)))
        self.target.flush()
