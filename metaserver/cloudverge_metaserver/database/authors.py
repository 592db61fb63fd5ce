"""The devices that have used a space, each with a label that means only this device.

The label is the name in ``cv devices``. If several users have a device of the same name, a user sees those of the
others as ``USER/NAME``. That form, and ``#ID``, are accepted for every device.
"""

from collections import Counter
from collections.abc import Collection
from typing import Final, NamedTuple

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import SpaceId

LISTED_MAX: Final = 50

_ALL: Final = "select distinct user_name, device, device_name, is_former from meta.authors where space = $1"


class Author(NamedTuple):
    """A device of a user, under one of its names.

    With ``is_former``, the device may have another name today, so ``name`` need not be the one in ``cv devices``.
    """

    user: str
    device: int
    name: str
    is_former: bool


class Authors:
    """The devices of a space, with the labels that the user ``viewer`` sees. Pure."""

    def __init__(self, authors: Collection[Author], viewer: str) -> None:
        self._authors, self._viewer = authors, viewer
        pairs = {(each.user, each.name) for each in authors}
        self._users = Counter(name for _, name in pairs)
        self._qualified = {f"{user}/{name}" for user, name in pairs}

    def label(self, user: str, name: str) -> str:
        """What lists show for this device."""
        is_shared = user != self._viewer and self._users[name] > 1
        return f"{user}/{name}" if is_shared or name in self._qualified else name

    def called(self, label: str) -> set[Author]:
        """The device with this label, under all its names. Raises Refused(NO_DEVICE), which lists the labels."""
        found = {
            each
            for each in self._authors
            if label in (self.label(each.user, each.name), f"{each.user}/{each.name}")
        } or {each for each in self._authors if each.device and label == f"#{each.device}"}
        if not found:
            labels = sorted({self.label(each.user, each.name) for each in self._authors})
            known = ", ".join(labels[:LISTED_MAX]) + (", and more" if len(labels) > LISTED_MAX else "")
            what = "several users have a device" if self._users[label] else "this space knows no device"
            raise Refused(Code.NO_DEVICE, f"{what} '{label}': choose one of {known}")
        devices = {each.device for each in found if each.device and not each.is_former}
        return found | {each for each in self._authors if each.is_former and each.device in devices}


async def authors_of(connection: Connection, space: SpaceId, viewer: str) -> Authors:
    """Load the devices that have used a space."""
    return Authors([Author(*row) for row in await connection.fetch(_ALL, space)], viewer)
