"""What ``cv offsite set`` stores in the cluster's folder, and the files that users give for it."""

from pathlib import Path

import msgspec

from cloudverge_embedded.accesskeys import read_credentials, secret_text
from cloudverge_embedded.backup.folders import OffsiteFiles
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder, expanded
from cloudverge_host.datadisks import lacks_disk
from cloudverge_host.drives import drives_of
from cloudverge_host.files import read_optional, write_atomically
from cloudverge_offsite.catalog import SAMPLE_PERCENT
from cloudverge_offsite.encryptedtarget import RecoveryKey
from cloudverge_offsite.keeping import DEFAULT
from cloudverge_offsite.targets import S3, Address
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import Code, Refused


class Config(msgspec.Struct, frozen=True):
    """The settings for off-site backups.

    ``keep``: how many daily, weekly and other backups stay (see ``keeping``). ``limit``: bytes per second, or 0 for no
    limit. ``read_back``: the percentage of the objects that each run verifies.
    """

    address: Address
    keep: dict[str, int] = msgspec.field(default_factory=DEFAULT.copy)
    limit: int = 0
    read_back: float = SAMPLE_PERCENT


def load_config(folder: Folder) -> Config | None:
    """The stored settings, or None if no target is set."""
    path = OffsiteFiles(folder).config
    try:
        return jsontext.decode(content, Config) if (content := read_optional(path)) is not None else None
    except msgspec.DecodeError:
        raise Refused(Code.INVALID, f"{path} is damaged: delete it, and run cv offsite set TARGET") from None


def needed_config(folder: Folder) -> Config:
    """The stored settings. Raises Refused if no target is set."""
    config = load_config(folder)
    if config is None and Settings.load(folder) is None:
        raise Refused(
            Code.NOT_FOUND,
            f"there is no cluster in {folder.root}: name the folder or bucket with the backups, and add --key-file",
        )
    if config is None:
        raise Refused(
            Code.NOT_FOUND,
            f"the cluster in {folder.root} has no target for backups: run cv offsite set DIR, "
            "or cv offsite set s3://BUCKET/FOLDER",
        )
    return config


def save_config(folder: Folder, config: Config, key: RecoveryKey) -> None:
    """Store the settings and the key. The key is written first, so that a crash leaves no target without a key."""
    files = OffsiteFiles(folder)
    write_atomically(files.key, f"{key.text}\n".encode())
    write_atomically(files.config, jsontext.encode(config))


def shares_a_disk(folder: Folder, address: Address) -> bool:
    """Whether a target is on a disk that also has contents of the cluster. The target's folder must exist."""
    if address.location.startswith(S3):
        return False
    homes = [
        path
        for path in strictpath.glob(folder.root, "chunkserver-*")
        if strictpath.exists(path) and not lacks_disk(path)
    ]
    return any(drives_of(Path(address.location)) & drives_of(home) for home in homes)


def stored_key(folder: Folder) -> RecoveryKey | None:
    """The cluster's own copy of the recovery key, if this user can read it."""
    try:
        return RecoveryKey(OffsiteFiles(folder).key.read_text())
    except OSError:
        return None


def read_key(path: Path) -> RecoveryKey:
    """The key in a file that a user has kept."""
    text = secret_text(path)
    try:
        return RecoveryKey(text)
    except Refused as error:
        raise Refused(error.code, f"{path}: {error.message}") from None


def address_of(
    target: str, endpoint: str, region: str, credentials: Path | None, known: Address | None
) -> Address:
    """The address that the options of a command give.

    If they name the same target as ``known``, the options that are left out are taken from ``known``.
    """
    if not target.startswith(S3):
        if "://" in target or not target:
            raise Refused(
                Code.INVALID, f"{target!r} is no target for backups: name a folder, or s3://BUCKET/FOLDER"
            )
        if endpoint or region or credentials:
            raise Refused(
                Code.INVALID, "--endpoint, --region and --credentials-file need a target s3://BUCKET"
            )
        return Address(str(expanded(target).absolute()))
    location = target.rstrip("/")
    if known is None or known.location != location or endpoint not in ("", known.endpoint):
        known = Address(location)
    key_id, secret = read_credentials(credentials) if credentials else (known.key_id, known.secret)
    if not key_id:
        raise Refused(Code.INVALID, f"{location} needs an access key: add --credentials-file FILE")
    return Address(location, endpoint or known.endpoint, region or known.region, key_id, secret)
