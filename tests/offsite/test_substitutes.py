"""If a backup has lost an object, that of another backup takes its place only if it has the same bytes."""

from contextlib import closing

import pytest

from cloudverge_offsite.contents import BackupContents
from cloudverge_offsite.encryptedtarget import Damaged
from cloudverge_offsite.formats import Head, Piece
from cloudverge_offsite.identities import Identity
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.messages import Digest

CHUNK, BORN_US, RIGHT = 7, 99, b"right"
OTHER, OWN = (Head(1, name, "c", 0, "", (), (), 0, 0, 0, number=n) for n, name in ((1, "other"), (2, "own")))


class Target:
    """The other backup was made while the chunk was open, so its object has no fingerprint."""

    def __init__(self, data):
        self._data = data

    def heads(self):
        return [OTHER, OWN], {}

    def index(self, head):
        return [Piece(head.name, 5, CHUNK, ((0, 5),), BORN_US, "sealed" if head is OWN else "")]

    def get(self, name):
        if name == OWN.name:
            raise Damaged("target", name)
        return self._data


@pytest.mark.parametrize(("data", "wanted"), [(RIGHT, [(0, RIGHT)]), (b"wrong", [])])
def test_a_substitute_must_match_the_digest(data, wanted):
    identity = Identity(BORN_US, "sealed", Digest(1, 5, (crc32c(RIGHT),)))
    with closing(BackupContents(Target(data), OWN, lambda chunk: identity)) as contents:
        assert list(contents.read(CHUNK, [(0, 5)])) == wanted
