"""The rights that an app asks for in a share. Pure.

CloudVerge has two rights: reading, and reading with all changes. Apps offer finer ones. A request that would get more
than the user chose is refused (I38).
"""

import json
from collections.abc import Mapping
from typing import Final

from cloudverge_protocol.errors import Code, Refused

READ: Final = 1
CHANGE: Final = 2 | 4 | 8  # update, create, delete
# Android adds the right to share again (16) to each "Can edit". Guests never get it, and the answer says so.
ALL: Final = READ | CHANGE | 16
# Without this attribute, Android shows downloads as forbidden. Older apps read "enabled", and newer ones "value".
MAY_DOWNLOAD: Final = json.dumps(
    [{"scope": "permissions", "key": "download", "value": True, "enabled": True}]
)
_TRUE: Final = ("true", "1")


def may_change(fields: Mapping[str, str], *, is_folder: bool, is_new: bool) -> bool | None:
    """Whether the guest may change the item; None if the request does not say. Raises Refused."""
    text = fields.get("permissions", "")
    # -1 is Android's "not set". iOS begins with 0 if the server lists no rights that may be shared.
    if text in ("", "-1") or (is_new and text == "0"):
        return None
    if not (text.isascii() and text.isdecimal()) or len(text) > 2 or int(text) > ALL:
        raise Refused(Code.INVALID, f"the permissions of a share must be a number from 1 to {ALL}")
    changes = int(text) & CHANGE
    if not int(text) & READ:
        raise _unsupported(
            "every share allows reading: to only collect files, make a link for uploads on the page"
        )
    if is_folder and changes not in (0, CHANGE):
        raise _unsupported(
            "creating, editing and deleting can only be allowed together: choose all three or none, "
            "here or on the page"
        )
    return bool(changes)


def refuse_others(fields: Mapping[str, str], *, is_link: bool) -> None:
    """Raise Refused for a setting that shares lack. A share must not look more limited, or more open, than it is."""
    if fields.get("hideDownload") in _TRUE:
        raise _unsupported("downloads cannot be hidden")
    _check_attributes(fields.get("attributes", ""))
    if fields.get("note") or fields.get("label"):
        raise _unsupported("shares have no notes and labels")
    if not is_link and fields.get("password"):
        raise _unsupported("only links have a password: a user opens a share with their own sign-in")
    wanted = fields.get("permissions", "")[:9]
    if is_link and (fields.get("publicUpload") in _TRUE or (wanted.isdecimal() and int(wanted) & CHANGE)):
        raise _unsupported("a public link allows only reading: make a link for uploads on the page")


def _check_attributes(text: str) -> None:
    try:
        attributes = json.loads(text or "null") or []
    except ValueError, RecursionError:
        attributes = None
    if not isinstance(attributes, list) or not all(isinstance(each, dict) for each in attributes):
        raise Refused(Code.INVALID, "the attributes of a share must be a JSON list of objects")
    for each in attributes:
        values = [each[key] for key in ("value", "enabled") if key in each]
        if each.get("scope") != "permissions":
            if any(values):  # such as a request for files
                raise _unsupported("shares do not have this setting: turn it off")
        elif not values or any(value is not True for value in values):
            raise _unsupported(
                "a guest who may read can always download: allow downloads, or do not share this"
            )


def _unsupported(message: str) -> Refused:
    return Refused(Code.NOT_SUPPORTED, message)
