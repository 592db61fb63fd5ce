"""The fields of bodies: their length is limited, and they have no control characters, because other users will see
them.
"""

from typing import Annotated

from fastapi import Path, Query
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    SecretStr,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
)

from cloudverge_protocol.ids import ID_MAX
from cloudverge_protocol.typed import USER_NAME, USER_NAME_CHARS, USER_NAME_RULE

LAST_SECOND = 253_402_300_799  # of the year 9999
NAME_PATTERN = f"^({USER_NAME})$"


def _not_dots(name: str) -> str:
    if name in (".", ".."):
        raise ValueError("must be more than dots")
    return name


def _explained(rule: str) -> WrapValidator:
    """Report ``rule`` for invalid values, because a pattern does not help users."""

    def check(value: object, validate: ValidatorFunctionWrapHandler) -> object:
        try:
            return validate(value)
        except ValidationError:
            raise ValueError(rule) from None

    return WrapValidator(check)


_USER_NAME_RULE = _explained(USER_NAME_RULE)

UserName = Annotated[
    str, Field(pattern=NAME_PATTERN, max_length=USER_NAME_CHARS), AfterValidator(_not_dots), _USER_NAME_RULE
]
SpaceName = Annotated[
    str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f/]+$", min_length=1, max_length=64), AfterValidator(_not_dots)
]
Password = Annotated[SecretStr, Field(min_length=8, max_length=1024)]
HostName = Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f]*$", max_length=255)]
Label = Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f]*$", max_length=64)]
SomeLabel = Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f]+$", min_length=1, max_length=64)]
FilePath = Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f]*$", max_length=4096)]
GroupName = Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f-\x9f]+$", min_length=1, max_length=255)]
Secret = Annotated[SecretStr, Field(max_length=1024)]
Id = Annotated[int, Field(ge=1, le=ID_MAX)]
Quota = Annotated[int, Field(ge=0, le=ID_MAX)]
Until = Annotated[int, Field(ge=0, le=LAST_SECOND, description="Unix seconds; 0: no end")]

PathId = Annotated[int, Path(ge=1, le=ID_MAX)]
PathUser = Annotated[
    str, Path(pattern=NAME_PATTERN, max_length=USER_NAME_CHARS), AfterValidator(_not_dots), _USER_NAME_RULE
]
Before = Annotated[
    int, Query(ge=0, le=ID_MAX, description="only entries with lower numbers; 0: from the newest")
]
Limit = Annotated[int, Query(ge=1, le=1000)]


class Body(BaseModel):
    """Base class of request bodies. Unknown fields are refused, so that spelling mistakes are noticed."""

    model_config = ConfigDict(extra="forbid")


class Fine(BaseModel):
    """Success."""

    status: str = "ok"
