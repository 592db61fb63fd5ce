"""While the metaserver is away, finds out whether any other server of the cluster answers (see ``contact``)."""

import ssl
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from typing import Final

import trio

from cloudverge_client.servers.contact import Contact
from cloudverge_client.servers.dialing import dial
from cloudverge_client.servers.route import Address
from cloudverge_protocol import codec
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.messages import Empty, FrameType

ANSWER_WITHIN_S: Final = 2.0
EVERY_S: Final = 2.0
# After an answer, this many rounds of probes in a row must fail before the device counts as isolated.
SILENCES: Final = 2

Probe = Callable[[], Awaitable[object]]  # raises CloudVergeError unless a server has answered


async def watch_outages(contact: Contact, probes: Callable[[], Iterable[Probe]]) -> None:
    """Probe the servers during each outage, and tell ``contact`` the result. Runs until cancelled."""
    contact.is_probed = True
    contact.probed(has_answer=True)
    while True:
        await contact.changed.until(lambda: contact.is_away)
        silences = SILENCES
        while contact.is_away:
            silences = 0 if await _any_answers(probes()) else silences + 1
            contact.probed(silences < SILENCES)
            await contact.changed.until(lambda: not contact.is_away, EVERY_S)


async def _any_answers(probes: Iterable[Probe]) -> bool:
    answered = trio.Event()

    async def ask(probe: Probe) -> None:
        with suppress(CloudVergeError):
            await probe()
            answered.set()
            scope.cancel()

    with trio.move_on_after(ANSWER_WITHIN_S) as scope:
        async with trio.open_nursery() as nursery:
            for probe in probes:
                nursery.start_soon(ask, probe)
    return answered.is_set()


async def ping(address: Address, tls: ssl.SSLContext | None) -> None:
    """A ``Probe`` for a metaserver or chunkserver. Any reply counts, even an error.

    Connecting alone does not count, because the kernel of a frozen server still accepts connections.
    """
    with closing(await dial(*address, tls=tls, timeout_s=ANSWER_WITHIN_S)) as transport, suppress(OSError):
        await transport.send((codec.encode_request(FrameType.PING, 1, Empty(), 0),))
        if await transport.receive_into(memoryview(bytearray(1))):
            return
    raise Unavailable(Code.UNREACHABLE, "the server has closed the connection")
