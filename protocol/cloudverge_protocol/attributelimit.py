"""The limit for the extended attributes of a space with a quota of bytes. They are counted apart from contents.

Only attributes that make those of one inode larger than ``FREE_BYTES`` are ever refused. Up to that size, they are part
of the inode, like the target of a symbolic link. So labels and access control lists work in a full space.

A mount refuses at ``limit_of``, and its program gets the error. The metaserver refuses only at ``ceiling_of``, because
it must take what mounts have accepted at the same time, offline, or in a version without this limit.
"""

from collections.abc import Mapping
from typing import Final

from cloudverge_protocol.errors import Code, NoRoom

ROW_BYTES: Final = 64  # in addition to name and value; schema file 0027 of the metaserver has the same number
FREE_BYTES: Final = 4096
LEAST_BYTES: Final = 64 << 20


def limit_of(quota_bytes: int) -> int:
    """How much the attributes of a space with this quota may weigh."""
    return max(quota_bytes, LEAST_BYTES)


def ceiling_of(quota_bytes: int, before_bytes: int) -> int:
    """The same for the metaserver. ``before_bytes``: what the space had before there was a limit."""
    return before_bytes + 2 * limit_of(quota_bytes)


def weight_of(values: Mapping[bytes, bytes]) -> int:
    """The bytes for which the attributes of one inode count."""
    return sum(ROW_BYTES + len(name) + len(value) for name, value in values.items())


def is_limited(before: int, after: int) -> bool:
    """Whether a change of the weight of one inode needs room."""
    return after > max(before, FREE_BYTES)


def no_room(quota_bytes: int) -> NoRoom:
    """The refusal."""
    return NoRoom(
        Code.QUOTA,
        f"the extended attributes of this space have reached their limit of {limit_of(quota_bytes)} bytes: "
        "remove some, or ask for a larger quota",
    )
