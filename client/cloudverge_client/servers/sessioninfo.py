"""The session's interface for other rooms: the identity of this mount, its rights, and the free space.

``Session`` implements it. Simulations have their own implementations.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from cloudverge_client.servers.contact import Contact
from cloudverge_protocol.ids import EntryNumber, Epoch, Incarnation, Seq, SessionId, SpaceId
from cloudverge_protocol.messages import SessionRef


class Rights(Protocol):
    """The session as other rooms see it. Its attributes change when the session is opened again."""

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
        """Whether the session reaches only a granted folder."""

    @property
    def contact(self) -> Contact:
        """Whether the servers are away."""

    @property
    def seq(self) -> Seq:
        """The seq of the space when the session was opened."""

    @property
    def seq_now(self) -> int:
        """The seq of the space as it was told last."""

    @property
    def high_water(self) -> Mapping[Incarnation, EntryNumber]:
        """Of each incarnation of this session not closed yet, as of the last opening."""

    @property
    def quota_bytes(self) -> int: ...
    @property
    def quota_inodes(self) -> int: ...
    @property
    def promised_bytes(self) -> int:
        """How far we may go before we ask for more; 0: as far as the quota."""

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
        """What the extended attributes of the space weighed at the last renewal."""

    def take_id(self) -> int:
        """One id of the local range; raises Unavailable when it is empty."""

    async def ensure_ids(self, count: int) -> None:
        """Wait until that many ids can be taken; raises Unavailable."""

    async def ask_promise(self) -> None:
        """Ask how far we may go now; raises CloudVergeError."""

    def on_claim(self, claims: Callable[[bool], tuple[int, int]]) -> None:
        """Ask this before each renewal how far we want to go, in bytes and inodes; True: farther than we may now."""

    def note_use(self, used_bytes: int, used_inodes: int, seq: int) -> None:
        """A batch reply has told what the space uses as of ``seq``."""

    def note_growth(self, grown_bytes: int, grown_inodes: int) -> None:
        """A committed batch has used this much of the promise."""

    def on_reopened(self, callback: Callable[[], None]) -> None:
        """Call this whenever the session has been opened again: there is a new incarnation."""

    def on_seq(self, callback: Callable[[int], None]) -> None:
        """Call this with the space's seq whenever it is told."""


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
