"""``session``: a session with a played metaserver, ``meta``."""

import pytest
import trio

from cloudverge_client.servers.session import Session
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import IdsReply, SessionOpen, SessionRenewed, SessionReply

LEASE_S = 3.0


class Link:
    server = None


class PlayedMeta:
    """Grants everything, unless a test sets an error."""

    def __init__(self):
        self.link = Link()
        self.incarnation = 0
        self.next_id = 1024
        self.renewals = []
        self.openings = []
        self.opening_errors = []
        self.renewal_error = None
        self.ids_error = None
        self.closed = []
        self.read_only = False
        self.lease_s = LEASE_S
        self.seq = 0

    async def open_session(self, request):
        self.openings.append(trio.current_time())
        if self.opening_errors:
            raise self.opening_errors.pop(0)
        self.incarnation += 1
        first = self.next_id
        self.next_id += 16384
        return SessionReply(
            5,
            self.incarnation,
            self.incarnation,
            self.lease_s,
            self.seq,
            ((self.incarnation, 0),),
            first,
            16384,
            2,
            0,
            0,
            0,
            1,
            read_only=self.read_only,
        )

    async def renew(self, ref):
        self.renewals.append((trio.current_time(), ref.incarnation))
        if self.renewal_error is not None:
            raise self.renewal_error
        return SessionRenewed(self.lease_s, self.seq, 100, 10, 50, 5, 1000)

    async def ids(self, request):
        if self.ids_error is not None:
            raise self.ids_error
        first = self.next_id
        self.next_id += request.count
        return IdsReply(first, request.count)

    async def close_session(self, ref):
        self.closed.append(ref)


def refusal():
    """The metaserver does not open a session, although the right to the space has not ended."""
    return Denied(Code.READ_ONLY, "the space takes no changes")


@pytest.fixture
def meta():
    return PlayedMeta()


@pytest.fixture
def session(meta):
    return Session(meta, SessionOpen(SpaceId(3), b"c" * 16, "laptop"), clock=trio.current_time)
