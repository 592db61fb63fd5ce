"""Reads the body of a refused HTTP request, ``{"code": NAME, "message": TEXT}``, and messages of pydantic.

All clients use this module, so they treat refusals in the same way. Other bodies (the page of a proxy, an empty body)
give an empty result, and the caller decides by the status. Pure, never raises.
"""

import re
from typing import Final

import msgspec

from cloudverge_protocol.errors import Code

_SAID: Final = (
    (r"^Field required$", "is required"),
    (r"^String should match pattern.*", "contains characters that are not allowed"),
    (r"^\w+ should ", "must "),
    (r" items after validation, not \d+$", " characters"),
    (r"^Value error, |, unable to parse.*", ""),
)  # pydantic's words -> our words


class Refusal(msgspec.Struct, frozen=True):
    """The code and the message. ``code`` is None if it is not one of ours."""

    code: Code | None = None
    message: str = ""


class _Body(msgspec.Struct, frozen=True):
    code: str = ""
    message: str = ""


def read_refusal(body: bytes) -> Refusal:
    """The refusal in ``body``, or an empty one."""
    try:
        said = msgspec.json.decode(body, type=_Body)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return Refusal()
    return Refusal(Code.__members__.get(said.code), said.message)


def plain_complaint(complaint: str) -> str:
    """A message of pydantic, such as "Input should be a valid integer, unable to ...", in plain words."""
    for said, plain in _SAID:
        complaint = re.sub(said, plain, complaint)
    return complaint
