"""The entry of the metaserver's published keys that names its database, and that no rotation changes.

A chunkserver knows its database by the keys: it refuses a metaserver that has none of those that it knew. But all
signing keys change while a server is away, or when an old backup is restored. So each list also has this entry. It has
the form of a public key, like the other entries. It is a hash of the id of the database's
first key, so nobody has a private key for it, and every copy of the database gives the same one.
"""

from base64 import urlsafe_b64encode
from collections.abc import Collection
from hashlib import sha256


def database_key(first_kid: str) -> dict[str, str]:
    """{kid: key} for the database whose first signing key had this id."""
    public = sha256(f"cloudverge database {first_kid}".encode()).digest()
    return {_text(sha256(public).digest()[:12]): _text(public)}


def is_same_database(known: Collection[str], present: Collection[str]) -> bool:
    """Whether two lists of key ids are of one database. Either may be from before it had a ``database_key``."""
    return not _with_database_keys(known).isdisjoint(_with_database_keys(present))


def _with_database_keys(kids: Collection[str]) -> set[str]:
    return {each for kid in kids for each in (kid, *database_key(kid))}


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
