"""POSIX access control lists (acl(5)) as values: their encoding, and the rules for changing them. Pure.

The access list of a file contains the permissions of its owner, of named users, of its group, of named groups and of
all others. A folder can also have a default list, from which new files and folders in it get their access list.
Entries are in the order of their tags, as the kernel requires. The mask limits all entries but those of the owner and
others. A list that names a user or a group must have one.

The nine permission bits of the mode always equal the entries of the owner, the group (or the mask, if there is one) and
others. So a change of one must change the other, too (``after_chmod``, ``mode_of``).

The rules are those of Linux (fs/posix_acl.c). The kernel checks permissions, not this module.
"""

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from cloudverge_protocol.errors import Code, Refused

ACCESS: Final = b"system.posix_acl_access"
DEFAULT: Final = b"system.posix_acl_default"

USER_OBJ: Final = 0x01  # the owner
USER: Final = 0x02
GROUP_OBJ: Final = 0x04  # the group of the file
GROUP: Final = 0x08
MASK: Final = 0x10
OTHER: Final = 0x20
NAMED: Final = (USER, GROUP)
NOBODY: Final = 0xFFFFFFFF  # the id of entries without a user or group

VERSION: Final = 2
PERMISSIONS: Final = 0o777
_HEADER: Final = struct.Struct("<I")
_ENTRY: Final = struct.Struct("<HHI")
_ORDER: Final = (USER_OBJ, USER, GROUP_OBJ, GROUP, MASK, OTHER)


class Entry(NamedTuple):
    """One entry. ``permissions`` is rwx as in an octal digit."""

    tag: int
    permissions: int
    id: int = NOBODY


Acl = tuple[Entry, ...]


# --- in an attribute -----------------------------------------------------------------------------------------


def parse_acl(value: bytes) -> Acl:
    """Decode the value of an attribute. Raises Refused(INVALID)."""
    size = len(value) - _HEADER.size
    if size < 0 or size % _ENTRY.size or _HEADER.unpack_from(value) != (VERSION,):
        raise Refused(Code.INVALID, "this is not an access control list of version 2")
    acl = tuple(
        Entry(tag, permissions, id_ if tag in NAMED else NOBODY)
        for tag, permissions, id_ in _ENTRY.iter_unpack(value[_HEADER.size :])
    )
    _check(acl)
    return acl


def _check(acl: Acl) -> None:
    tags = [entry.tag for entry in acl]
    wrong = (
        any(tag not in _ORDER for tag in tags)
        or any(tags.count(tag) != 1 for tag in (USER_OBJ, GROUP_OBJ, OTHER))
        or tags.count(MASK) not in ((1,) if USER in tags or GROUP in tags else (0, 1))
        or tags != sorted(tags, key=_ORDER.index)
    )
    if wrong:
        raise Refused(Code.INVALID, f"an access control list cannot have the entries {tags}")
    for entry in acl:
        if entry.permissions > 7 or (entry.tag in NAMED and entry.id == NOBODY):
            raise Refused(Code.INVALID, f"{tuple(entry)} cannot be an entry of an access control list")


def format_acl(acl: Iterable[Entry]) -> bytes:
    """Encode a list as the value of an attribute."""
    return _HEADER.pack(VERSION) + b"".join(_ENTRY.pack(*entry) for entry in acl)


# --- and the mode --------------------------------------------------------------------------------------------


def is_extended(acl: Acl) -> bool:
    """Whether a list contains more than a mode can express."""
    return len(acl) > 3


def mode_of(acl: Acl) -> int:
    """The permission bits that equal an access list."""
    by_tag = {entry.tag: entry.permissions for entry in acl}
    return by_tag[USER_OBJ] << 6 | by_tag.get(MASK, by_tag[GROUP_OBJ]) << 3 | by_tag[OTHER]


def _bounding_group(acl: Acl) -> int:
    """The tag of the entry that equals the group bits of the mode."""
    return MASK if any(entry.tag == MASK for entry in acl) else GROUP_OBJ


def after_chmod(acl: Acl, mode: int) -> Acl:
    """The access list after a change of the mode."""
    bits = {USER_OBJ: mode >> 6 & 7, _bounding_group(acl): mode >> 3 & 7, OTHER: mode & 7}
    return tuple(entry._replace(permissions=bits.get(entry.tag, entry.permissions)) for entry in acl)


def at_birth(default: Acl, mode: int) -> Acl:
    """The access list of a new file or folder with ``mode``, from the default list of its folder.

    It gives only permissions that both the default list and ``mode`` give. The umask is ignored.
    """
    bits = {USER_OBJ: mode >> 6 & 7, _bounding_group(default): mode >> 3 & 7, OTHER: mode & 7}
    return tuple(entry._replace(permissions=entry.permissions & bits.get(entry.tag, 7)) for entry in default)
