"""Bodies for second factors, passkeys, single sign-on, and ``cv login --browser``."""

from datetime import datetime
from typing import Annotated

from pydantic import BaseModel, Field

from cloudverge_auth.bodies.fields import Body, Fine, GroupName, Label, Secret, SomeLabel, UserName
from cloudverge_auth.bodies.people import SignedIn

Word = Annotated[str, Field(pattern=r"^[!-~]+$", min_length=1, max_length=1024)]
Domain = Annotated[str, Field(pattern=r"^[a-z0-9.-]+$", min_length=1, max_length=253)]
Json = Annotated[str, Field(max_length=16384)]


class Methods(BaseModel):
    """The ways to sign in beside a password; "": not offered.

    ``sso``: the host of the provider. ``passkeys``: the address of the page at which they work.
    """

    sso: str
    passkeys: str
    can_reset: bool = False  # a forgotten password can be reset by mail


class PasskeyOut(BaseModel):
    """One passkey of the caller."""

    id: int
    name: str
    created_at: datetime


class FactorsOut(BaseModel):
    """What protects the caller's account. ``is_proved``: this sign-in is fresh enough to change that."""

    has_totp: bool
    passkeys: list[PasskeyOut]
    recovery_codes: int
    has_sso: bool
    is_required: bool
    is_proved: bool


class OfferOut(BaseModel):
    """A secret for an authenticator app, and the same as an address for a QR code."""

    secret: str
    uri: str


class ACode(Body):
    """A code as the user has typed it."""

    code: Secret


class RecoveryCodes(BaseModel):
    """New recovery codes, which no other answer contains; none: the earlier ones stay."""

    recovery_codes: list[str]


class Options(BaseModel):
    """The options for the browser's WebAuthn call, as JSON text."""

    options: str


class NewPasskey(Body):
    """The challenge of the options, and the browser's credential as JSON text."""

    name: SomeLabel
    challenge: Word
    credential: Json


class PasskeyLogIn(Body):
    """The same for a sign-in."""

    challenge: Word
    credential: Json
    device: SomeLabel


class FactorPolicy(Body):
    """Whether a password alone signs nobody in."""

    is_required: bool


class FactorPolicyOut(FactorPolicy):
    """``without``: the users whom only a password protects."""

    without: list[str]


class BrowserBegin(Body):
    """The device that wants to be signed in."""

    device: Label


class BrowserBegun(BaseModel):
    """The user types ``code`` at ``url`` within ``expires_s`` seconds. The device asks with ``token``."""

    token: str
    code: str
    url: str
    expires_s: int


class BrowserPoll(Body):
    """The token of a waiting device."""

    token: Secret


class BrowserResult(BaseModel):
    """``signed_in``: null while nobody has agreed."""

    signed_in: SignedIn | None


class BrowserCode(ACode):
    """The code that a device shows. Without ``agree``, it is only looked up."""

    agree: bool = False


class WaitingOut(BaseModel):
    """The name that the device gave, and its network address."""

    device: str
    address: str


class SsoBegin(Body):
    """``is_proof``: the provider must ask the user again. ``is_separate``: if the name is taken, add a number."""

    is_proof: bool = False
    is_separate: bool = False


class SsoBegun(BaseModel):
    """The browser goes to ``url``, and keeps ``binding`` in a cookie."""

    url: str
    binding: str


class SsoLogIn(Body):
    """What the browser has brought back from the provider, and its cookie."""

    state: Annotated[str, Field(max_length=1024)]
    code: Annotated[str, Field(max_length=8192)]
    binding: Secret
    device: SomeLabel


class SsoSettings(Body):
    """A provider. ``allowed``: the groups whose users may sign in; none: all of its users.

    ``scopes``: in addition to the usual ones. ``asks_consent``: send ``prompt=consent``, for a refresh token.
    ``only_scopes``: in the place of the usual ones. ``domains``: users must have one of them in the claim ``hd``.
    """

    issuer: Word
    client_id: Word
    secret: Secret
    allowed: Annotated[list[GroupName], Field(max_length=100)]
    groups_claim: Word = "groups"
    scopes: Annotated[list[Word], Field(max_length=20, default_factory=list)]
    asks_consent: bool = True
    only_scopes: Annotated[list[Word], Field(max_length=20, default_factory=list)]
    domains: Annotated[list[Domain], Field(max_length=100, default_factory=list)]


class SsoSet(Fine):
    """The provider is set."""

    warnings: list[str]


class LinkedOut(BaseModel):
    """An account of the provider. ``trouble``: why its last refresh failed."""

    user: str
    groups: list[str]
    confirmed_at: datetime
    suspended: bool
    trouble: str


class SsoOut(BaseModel):
    """``issuer``: "" if single sign-on is off. The provider must know ``redirect_uri``."""

    issuer: str
    client_id: str
    allowed: list[str]
    domains: list[str]
    redirect_uri: str
    accounts: list[LinkedOut]


class SsoRefresh(Body):
    """The user to ask for now; null: all users, in the background."""

    user: UserName | None = None
