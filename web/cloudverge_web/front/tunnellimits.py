"""How many tunnels there may be. Pure: times are passed in.

A chunkserver limits the connections without a ticket for each address, but sees only that of the relay. It closes them
within ``YOUNG_S``. So the relay limits the younger ones, or one client could take the share of all.
"""

from dataclasses import dataclass
from typing import Final

from cloudverge_wire.accept import network_of

PER_ADDRESS: Final = 1024
IN_ALL: Final = 8192
YOUNG_PER_CHUNKSERVER: Final = 128
YOUNG_S: Final = 30.0


@dataclass(frozen=True, eq=False)
class Seat:
    """One tunnel. ``chunkserver`` is empty for tunnels to other servers."""

    network: str
    chunkserver: str
    began_s: float


class TunnelLimits:
    """The tunnels that exist."""

    def __init__(self) -> None:
        self._of_network: dict[str, set[Seat]] = {}
        self._in_all = 0

    def take(self, client: str, chunkserver: str, now_s: float) -> Seat | None:
        """A seat for a new tunnel; None if there are too many."""
        seat = Seat(network_of(client), chunkserver, now_s)
        own = self._of_network.get(seat.network, set())
        if len(own) >= PER_ADDRESS or self._in_all >= IN_ALL:
            return None
        young = sum(each.chunkserver == chunkserver and now_s < each.began_s + YOUNG_S for each in own)
        if chunkserver and young >= YOUNG_PER_CHUNKSERVER:
            return None
        self._of_network.setdefault(seat.network, own).add(seat)
        self._in_all += 1
        return seat

    def give_back(self, seat: Seat) -> None:
        """The tunnel has ended."""
        self._in_all -= 1
        self._of_network[seat.network].remove(seat)
        if not self._of_network[seat.network]:
            del self._of_network[seat.network]
