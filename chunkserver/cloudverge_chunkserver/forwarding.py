"""Forwards an append to the next server of the chain, and merges the answers.

The append is forwarded before it is written here. If a later server fails, the append still succeeds here. The answer
names the failed server and the reason, and contains the receipts of the servers before it. The writer then has the
chunk sealed.
"""

import asyncio
from typing import Final

from cloudverge_chunkserver.connections import Links
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault
from cloudverge_protocol.messages import Append, AppendReply, FrameType, Place
from cloudverge_wire.frameclient import Reply

CHAIN_MAX: Final = 8


class Forward:
    """An append on its way to the next server."""

    __slots__ = ("_answer", "_next")

    def __init__(self, following: Place, answer: asyncio.Future[Reply]) -> None:
        self._next = following
        self._answer = answer

    async def merged_into(self, own: AppendReply) -> AppendReply:
        """Our answer, merged with that of the rest of the chain."""
        try:
            reply, _ = await self._answer
        except CloudVergeError as error:
            return AppendReply(own.length, own.receipts, self._next.server, error.code, error.message)
        assert isinstance(reply, AppendReply)
        return merge(own, reply)

    def abandon(self) -> None:
        """The answer is not needed any more."""
        self._answer.add_done_callback(lambda done: done.cancelled() or done.exception())


def merge(own: AppendReply, rest: AppendReply) -> AppendReply:
    """The common answer of this server and those after it."""
    return AppendReply(
        min(own.length, rest.length), own.receipts + rest.receipts, rest.failed, rest.code, rest.message
    )


def forward(links: Links, append: Append, body: Buffer) -> Forward | None:
    """Send ``append`` to the next server, if there is one. Never waits."""
    if not append.onward:
        return None
    if len(append.onward) > CHAIN_MAX:
        raise ProtocolFault(Code.BAD_REQUEST, f"a chain of {len(append.onward)} servers")
    following, *others = append.onward
    links.check_host(following)
    message = Append(
        append.ticket, append.chunk, append.epoch, append.offset, append.crcs, append.sync, tuple(others)
    )
    answer = links.to(following).begin(FrameType.APPEND, message, (body,) if len(body) else ())
    return Forward(following, answer)
