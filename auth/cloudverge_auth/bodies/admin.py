"""Bodies for administrators."""

from datetime import datetime
from typing import Literal

from pydantic import BaseModel

from cloudverge_auth.bodies.fields import Body, Id, Password, Quota, Until, UserName
from cloudverge_auth.settings import SignUp


class UserOut(BaseModel):
    """A user. Quotas of 0 mean no limit. ``spaces``: the number of spaces that count for this user.

    ``restorable_until``: null unless the user is deleted. Deleted users are disabled, too.
    ``signed_in_at``: when a device last signed in or renewed its sign-in; null: never.
    ``email``: the confirmed address, or "".
    """

    user: str
    user_id: int
    admin: bool
    disabled: bool
    quota_bytes: int
    quota_inodes: int
    created_at: datetime
    spaces: int
    restorable_until: datetime | None
    suspended: bool = False
    display_name: str = ""
    signed_in_at: datetime | None = None
    email: str = ""


class AnySpace(BaseModel):
    """A space, which counts for the quota of ``owner``. ``restorable_until``: null unless it is deleted."""

    id: int
    name: str
    kind: str
    owner: str
    members: int
    quota_bytes: int
    quota_inodes: int
    restorable_until: datetime | None


class Receiver(Body):
    """The user who receives the files of a deleted one."""

    to: UserName


class TransferOut(BaseModel):
    """What ``to`` receives: the personal space as a team ``name``, the ``teams`` without another owner, and grants.

    ``grants``: all that go on working. ``shares`` and ``links`` count those that ``to`` takes over.
    """

    to: str
    name: str
    teams: list[int]
    grants: list[int]
    shares: int
    links: int


class EndingLinkOut(BaseModel):
    """A link or a token that stops working. ``path``: where it led when it was made."""

    id: int
    kind: str
    label: str
    space_name: str
    path: str


class HandoverOut(BaseModel):
    """A team space that will count for the quota of the owner ``to``."""

    space: int
    name: str
    to: str


class DeletionOut(BaseModel):
    """What goes with a user: the personal ``space`` and its other members (``guests``), memberships in other spaces
    (``teams``), grants, tokens and links, and open invitations. ``days``: the time to restore it all.
    """

    space: int
    guests: int
    teams: int
    given: int
    received: int
    invitations: int
    handovers: list[HandoverOut]
    days: int
    links: list[EndingLinkOut]
    more_links: int
    transfer: TransferOut | None


class UserChange(Body):
    """Changes of a user."""

    disabled: bool | None = None
    admin: bool | None = None
    quota_bytes: Quota | None = None
    quota_inodes: Quota | None = None


class NewPassword(Body):
    """The password of a user who has forgotten it."""

    new: Password


class NamedSpace(BaseModel):
    """A space, and the user for whose quota it counts."""

    id: int
    owner: str


class SpaceChange(Body):
    """Changes of a space."""

    quota_bytes: Quota | None = None
    quota_inodes: Quota | None = None


class NewInvite(Body):
    """The kind of a new invitation, and when it expires. ``space``: one of your own, which the user joins."""

    admin: bool = False
    until: Until | None = None
    space: Id | None = None


class NewUser(Body):
    """An account that an administrator creates."""

    user: UserName
    password: Password


class InviteMade(BaseModel):
    """``invite``: the secret. It is shown only once."""

    id: int
    invite: str


class InviteOut(BaseModel):
    """An invitation. ``by`` is "" for the one of the operator. ``until`` in Unix seconds, 0: no end.

    An unused invitation is "paused" while its maker is not an active administrator.
    """

    id: int
    admin: bool
    by: str
    created_at: datetime
    until: int
    state: Literal["open", "paused", "used", "revoked", "expired"]
    used_by: str
    to: str = ""
    team: str = ""


class Policy(Body):
    """Who may sign up."""

    sign_up: SignUp


class KeyMade(BaseModel):
    """The id of a signing key that will be used soon."""

    kid: str
