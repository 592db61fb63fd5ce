"""Bodies for accounts: sign-in, devices, passwords."""

import re
from datetime import datetime
from typing import Annotated

from pydantic import AfterValidator, BaseModel, Field, SecretStr

from cloudverge_auth.bodies.fields import Body, Label, Password, Secret, UserName
from cloudverge_auth.signins import MAX_REFRESH_CHARS, REFRESH_CHARS

# Unicode's controls of text direction. In a display name, they could reverse the user name that is shown beside it.
_DIRECTIONS = re.compile("[\u202a-\u202e\u2066-\u2069]")


def _tidy(name: str) -> str:
    return " ".join(_DIRECTIONS.sub("", name).split())


DisplayName = Annotated[Label, AfterValidator(_tidy)]


class LogIn(Body):
    """A user and the current device."""

    user: UserName
    password: Password
    device: Label = "unnamed device"


class LogInWithCode(LogIn):
    """The same, with the code of an authenticator app or a recovery code, if the account has a second factor."""

    code: Secret = SecretStr("")


class SignUp(LogIn):
    """The same, with an invitation if the cluster needs one."""

    invite: Secret = SecretStr("")
    display_name: DisplayName = ""


class OwnChange(Body):
    """What is left out stays as it is. ``display_name``: what others see beside the user name; "": none.

    ``language``: of the page and of mail. With "", mail is in ``browser_language``. An unknown one means English.
    """

    display_name: DisplayName | None = None
    language: Annotated[str, Field(pattern="^([a-z]{2,3})?$")] | None = None
    browser_language: Annotated[str, Field(pattern="^[a-z]{2,3}$")] | None = None


class NewDevice(Body):
    """The name of another device. ``is_app``: the user will see its secret, so this may need a fresh sign-in."""

    name: Label
    is_app: bool = False


class Refresh(Body):
    """The last refresh token. ``next_token``: the next one, 32 random bytes in base64url, chosen by the client.

    A client that stores it before the request can send both again if no answer arrives.
    """

    refresh_token: Annotated[str, Field(max_length=MAX_REFRESH_CHARS)]
    next_token: Annotated[str, Field(pattern=rf"^([A-Za-z0-9_-]{{{REFRESH_CHARS}}})?$")] = ""


class Prolong(Body):
    """The last refresh token of the caller's sign-in."""

    refresh_token: Annotated[str, Field(max_length=MAX_REFRESH_CHARS)]


class PasswordChange(Body):
    """The old and the new password."""

    old: Password
    new: Password


class Proof(Body):
    """The access token of a new sign-in of the same device."""

    access_token: Annotated[SecretStr, Field(max_length=4096)]


class Claim(Body):
    """An administrator's invitation."""

    invite: Secret


class SignedIn(BaseModel):
    """A sign-in. The access token is for this server, valid for ``access_expires_s`` seconds.

    ``spare_token`` can be used like a refresh token after the servers were restored from a backup; "": as before.
    ``user``: the name, at a new sign-in. ``recovery_codes``: if it has set up the first second factor.
    """

    access_token: str
    access_expires_s: int
    refresh_token: str
    spare_token: str
    user_id: int
    device_id: int
    cluster: str
    one_address: str = ""
    user: str = ""
    recovery_codes: list[str] = []


class Who(BaseModel):
    """The caller. ``account``: the name, with ``~ID`` if a deleted user had it before. It never means another user."""

    user_id: int
    user: str
    device_id: int
    device: str
    cluster: str
    admin: bool
    account: str
    display_name: str = ""
    language: str = ""
    browser_language: str = ""


class DeviceOut(BaseModel):
    """One device of the caller. ``current``: the one that sent the request. ``signed_out``: it must sign in again."""

    id: int
    name: str
    created_at: datetime
    seen_at: datetime
    current: bool
    added_by: int | None = None
    signed_out: bool = False


class AdditionOut(BaseModel):
    """``kind``: device, grant, token, link, member, group or invitation; account for a change that is only listed.

    ``name``: of the device, user, machine or group. ``before``: the role of a member whom the device has promoted.
    """

    kind: str
    at: datetime
    id: int
    name: str
    space: int
    space_name: str
    path: str
    role: str
    before: str


class AdditionsOut(BaseModel):
    """What a device has added or shared. At most 1,000 of each kind are listed."""

    device: str
    additions: list[AdditionOut]
    is_complete: bool


class Keys(BaseModel):
    """Published verification keys: key id to base64url of the raw Ed25519 public key.

    ``web_url``: the address of the web page; "": the cluster has none.
    ``history``: an id that changes when the database is restored from a backup.
    """

    cluster: str
    keys: dict[str, str]
    web_url: str = ""
    history: str = ""


class Ca(BaseModel):
    """The certificate of the cluster's CA (PEM); "": the cluster has none."""

    ca: str
