"""The session's interface for other packages: the identity of this mount, its rights, and the free space.

``Session`` implements it. Simulations have their own implementations.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from cloudverge_client.servers.contact import Contact
from cloudverge_protocol.ids import EntryNumber, Epoch, Incarnation, Seq, SessionId, SpaceId
from cloudverge_protocol.messages import SessionRef


class Rights(Protocol):
    """The session as other packages see it. Its attributes change when the session is opened again."""

    @property
    def cluster(self) -> str: ...
    @property
    def history(self) -> str: ...
    @property
    def space(self) -> SpaceId: ...
    @property
    def session(self) -> SessionId: ...
    @property
    def incarnation(self) -> Incarnation: ...
    @property
    def lease_epoch(self) -> Epoch: ...
    @property
    def read_only(self) -> bool: ...
    @property
    def confined(self) -> bool:
        """Whether this mount is treated as a guest, which may read only the byte ranges of its tickets."""

    @property
    def contact(self) -> Contact:
        """The object that tells whether the servers are away."""

    @property
    def seq(self) -> Seq:
        """The seq of the space when the session was opened."""

    @property
    def seq_now(self) -> int:
        """The seq of the space at the last opening or renewal of the session."""

    @property
    def high_water(self) -> Mapping[Incarnation, EntryNumber]:
        """The last committed entry of each unclosed incarnation of this session, as of the last opening."""

    @property
    def quota_bytes(self) -> int: ...
    @property
    def quota_inodes(self) -> int: ...
    @property
    def promised_bytes(self) -> int:
        """How high this mount's reservation lets ``used_bytes`` rise. 0 means that only the quota limits it."""

    @property
    def promised_inodes(self) -> int: ...
    @property
    def used_bytes(self) -> int: ...
    @property
    def used_inodes(self) -> int: ...
    @property
    def free_bytes(self) -> int: ...
    @property
    def attribute_bytes(self) -> int:
        """The size of the space's extended attributes at the last renewal."""

    @property
    def is_history_full(self) -> bool:
        """Whether the space's history exceeded its limit under the quota at the last renewal."""

    def take_id(self) -> int:
        """Take an unused inode or dentry id. Raises Unavailable if none is left."""

    async def ensure_ids(self, count: int) -> None:
        """Wait until ``count`` ids can be taken. Raises Unavailable."""

    async def ask_promise(self) -> None:
        """Ask the metaserver now for a larger reservation. Raises CloudVergeError."""

    def on_claim(self, claims: Callable[[bool], tuple[int, int]]) -> None:
        """Register the function that chooses the reservation which each renewal of the session asks for.

        It returns the values that ``used_bytes`` and ``used_inodes`` should be allowed to reach. Its argument is True
        if a larger reservation than the present one is needed.
        """

    def note_use(self, used_bytes: int, used_inodes: int, seq: int) -> None:
        """Note the use of the space as of ``seq``, from the reply to a batch."""

    def note_growth(self, grown_bytes: int, grown_inodes: int) -> None:
        """Note that a committed batch has used this much of the reservation."""

    def on_reopened(self, callback: Callable[[], None]) -> None:
        """Register a callback that runs whenever the session has been opened again, with a new incarnation."""

    def on_seq(self, callback: Callable[[int], None]) -> None:
        """Register a callback that gets the seq of the space after each renewal."""


class Standing(Protocol):
    """The part of the session that only a shared space needs."""

    @property
    def contact(self) -> Contact: ...
    @property
    def confined(self) -> bool: ...
    @property
    def valid_until(self) -> float: ...
    @property
    def uploads(self) -> tuple[int, ...]: ...
    def ref(self) -> SessionRef: ...
    def doubt(self) -> None: ...
    async def refresh(self) -> None: ...
    def note_use(self, used_bytes: int, used_inodes: int, seq: int) -> None: ...
