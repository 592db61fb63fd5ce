"""Reads the body of a refused HTTP request, ``{"code": NAME, "message": TEXT}``, and messages of pydantic.

All clients use this module, so they treat refusals in the same way. Other bodies (the page of a proxy, an empty body)
count as a server that is away. Only this module decides anything by the words of a refusal. Pure.
"""

import re
from enum import Enum
from http import HTTPStatus
from typing import Final

import msgspec

from cloudverge_protocol import errors, jsontext
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable, make_error

_CODE_OF_STATUS: Final = {
    401: Code.UNAUTHORIZED,
    403: Code.FORBIDDEN,
    404: Code.NOT_FOUND,
    409: Code.EXISTS,
    429: Code.BUSY,
}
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
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return Refusal()
    return Refusal(Code.__members__.get(said.code), said.message)


def read_answer[T](server: str, status: int, body: bytes, reply: type[T]) -> T:
    """The value in an HTTP answer. Raises the error that it stands for. ``server`` names the sender in messages."""
    if status >= HTTPStatus.BAD_REQUEST:
        said = read_refusal(body)
        if said.code is None and not said.message:  # a mount must not believe that its right has ended
            raise Unavailable(Code.UNAVAILABLE, f"{server} answered {status}")
        raise make_error(said.code or _CODE_OF_STATUS.get(status, Code.UNAVAILABLE), said.message)
    try:
        return jsontext.decode(body, reply)
    except msgspec.DecodeError as error:
        raise Unavailable(Code.INTERNAL, f"{server} sent an answer that cannot be read: {error}") from None


class SignInStep(Enum):
    """The refusals after which a sign-in can go on. Released servers tell them apart only by their first words."""

    CODE = errors.NEEDS_CODE
    ENROLMENT = errors.NEEDS_ENROLMENT
    PROOF = errors.NEEDS_PROOF
    ANOTHER_CODE = errors.WRONG_CODE
    PROVIDER = errors.SUSPENDED


def step_after(error: CloudVergeError) -> SignInStep | None:
    """What auth wants next, if this is such a refusal."""
    return next((step for step in SignInStep if error.message.startswith(step.value)), None)


class Deletion(Enum):
    """The refusals for a deleted account. The longer text comes first, because it begins with the other."""

    FINAL = errors.ACCOUNT_DELETED_FOR_GOOD
    RESTORABLE = errors.ACCOUNT_DELETED


def deletion_in(error: CloudVergeError) -> Deletion | None:
    """How the account was deleted, if this is such a refusal."""
    return next((deletion for deletion in Deletion if error.message.startswith(deletion.value)), None)


def has_only_passkeys(error: CloudVergeError) -> bool:
    """Whether an account that needs ``SignInStep.CODE`` has no authenticator app."""
    return "passkey" in error.message


def is_about_device(error: CloudVergeError, device: str) -> bool:
    """Whether the metaserver cannot tell which device has this name. Released ones have no code of its own for that."""
    return error.code == Code.INVALID and f"device '{device}'" in error.message


def plain_complaint(complaint: str) -> str:
    """A message of pydantic, such as "Input should be a valid integer, unable to ...", in plain words."""
    for said, plain in _SAID:
        complaint = re.sub(said, plain, complaint)
    return complaint
