"""The cluster's sign-in provider, as an administrator has set it, and what its claims mean here."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

import asyncpg
import msgspec

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.typed import USER_NAME_CHARS, is_user, user_of
from cloudverge_wire.database import connection

GROUP_NAME: Final = r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,255}"
MAX_GROUPS: Final = 5000  # of one user
# Claims that describe only the token. An answer with no others suggests that the provider has not found the user.
_OF_TOKENS: Final = frozenset((
    "sub", "iss", "aud", "azp", "exp", "iat", "nbf", "jti", "rat", "auth_time", "nonce", "acr", "amr", "sid", "at_hash",
    "c_hash", "s_hash", "scope", "scp", "client_id", "updated_at",
))  # fmt: skip
TOO_MANY_GROUPS: Final = (
    "the user has too many groups for a token: let the provider send only "
    "those that are assigned to this application"
)
NO_DETAILS: Final = "the provider gave no details of the user: check its directory and the client's scopes"


class Settings(msgspec.Struct, frozen=True):
    """The settings for the provider. ``allowed``: the groups whose users may sign in; empty: all of its users."""

    issuer: str
    client_id: str
    secret: str
    allowed: tuple[str, ...]
    groups_claim: str = "groups"
    scopes: tuple[str, ...] = ()  # scopes to request in addition to the usual ones
    asks_consent: bool = True
    only_scopes: tuple[str, ...] = ()  # scopes to request instead of the usual ones
    domains: tuple[str, ...] = ()  # the allowed domains of Google Workspace; empty: any

    def __repr__(self) -> str:
        return f"Settings({self.issuer!r})"

    def allows(self, groups: tuple[str, ...]) -> bool:
        """Whether a user with these groups may sign in."""
        return not self.allowed or not set(self.allowed).isdisjoint(groups)

    def has_domain_of(self, person: Person) -> bool:
        """Whether the person is of an allowed domain.

        Only the claim ``hd`` proves that, because anybody can make a Google account with any e-mail address.
        """
        return not self.domains or person.domain in self.domains


class Person(msgspec.Struct, frozen=True):
    """What the provider says about a user.

    ``name``: the preferred name for a new account. ``proved_at``: when the user signed in there; None if it does not
    say.
    """

    subject: str
    name: str
    groups: tuple[str, ...]
    proved_at: datetime | None
    domain: str = ""
    doubt: str = ""  # why the groups are unknown; "": they are known


def person_of(
    claims: Mapping[str, Any], groups_claim: str, userinfo: Mapping[str, Any] | None = None
) -> Person:
    """Make a ``Person`` from verified claims, into which ``userinfo`` has been merged.

    A missing claim for groups means that the user has none, unless the answer looks incomplete (``_doubt_of``).
    """
    found = claims.get(groups_claim)
    listed = found if isinstance(found, list) else [found]
    groups = sorted({each for each in listed if isinstance(each, str) and re.fullmatch(GROUP_NAME, each)})
    at = claims.get("auth_time")
    proved_at = datetime.fromtimestamp(at, UTC) if isinstance(at, int | float) and 0 < at < 1 << 36 else None
    doubt = (
        TOO_MANY_GROUPS if len(groups) > MAX_GROUPS else _doubt_of(claims, userinfo or claims, groups_claim)
    )
    domain = claims["hd"].lower() if isinstance(claims.get("hd"), str) else ""
    return Person(claims["sub"], _name_in(claims), () if doubt else tuple(groups), proved_at, domain, doubt)


def _doubt_of(claims: Mapping[str, Any], answer: Mapping[str, Any], groups_claim: str) -> str:
    """Why the user's groups are unknown; "" if they are known.

    If a user has many groups, Entra ID sends a reference to another service instead. If Authelia cannot load a user, it
    answers without any details of the user.
    """
    if groups_claim in claims:
        return ""
    elsewhere = claims.get("_claim_names")
    is_cut = groups_claim == "groups" and claims.get("hasgroups")
    if is_cut or (isinstance(elsewhere, dict) and groups_claim in elsewhere):
        return TOO_MANY_GROUPS
    return NO_DETAILS if answer.keys() <= _OF_TOKENS else ""


def _name_in(claims: Mapping[str, Any]) -> str:
    for key in ("preferred_username", "email", "name"):
        name = user_of(claims[key]) if isinstance(claims.get(key), str) else ""
        name = name if is_user(name) else re.sub("[^a-z0-9._-]+", "-", name)[:USER_NAME_CHARS].strip("-")
        if name.strip("."):
            return name
    return "user"


def numbered(name: str, number: int) -> str:
    """Another valid name for somebody whose name is taken."""
    return f"{re.sub('[@+].*', '', name)[:50]}-{number}"


async def load(pool: asyncpg.Pool) -> Settings | None:
    """The stored settings; None if single sign-on is off."""
    async with connection(pool) as connected:
        found = await connected.fetchval("select settings from sso_provider")
    return None if found is None else msgspec.json.decode(found, type=Settings)


async def needed(pool: asyncpg.Pool) -> Settings:
    """The stored settings; raises Refused(NOT_FOUND) if single sign-on is off."""
    if (settings := await load(pool)) is None:
        raise Refused(Code.NOT_FOUND, "single sign-on is off here: sign in with a password")
    return settings
