"""The metaserver's time on this machine.

Tickets are valid for a minute, by the clock of the metaserver that signs them. A server that checked them with a wrong
clock of its own would refuse all requests, or accept tickets that have expired.
"""

import time

import structlog

from cloudverge_protocol.clocks import difference_in_words

log = structlog.get_logger("cloudverge.chunkserver")


class ClusterClock:
    """``ahead_s``: by how much this machine's clock is ahead of the metaserver's."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def now_s(self) -> float:
        """The metaserver's time."""
        return time.time() - self.ahead_s

    def compare(self, sent_s: float, theirs_s: float, received_s: float) -> None:
        """The metaserver read its clock between two readings of ours. A slow answer proves no difference."""
        was_wrong = difference_in_words(self.ahead_s)
        self.ahead_s = min(max(self.ahead_s, sent_s - theirs_s), received_s - theirs_s)
        if not was_wrong and (words := difference_in_words(self.ahead_s)):
            log.warning(f"the clock of this machine {words}")
