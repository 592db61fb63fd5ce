"""Routes for administrators: users, quotas, invitations, sign-up, the log of accounts.

``app`` has checked that the caller is an administrator.
"""

from typing import Annotated

import msgspec
from fastapi import APIRouter, Query, Request

from cloudverge_auth import admin, audit, deletion, invites, policy, tickets
from cloudverge_auth.admin import Change, User
from cloudverge_auth.bodies import admin as bodies
from cloudverge_auth.bodies.fields import Before, Fine, Limit, PathId, PathUser, SpaceName, UserName
from cloudverge_auth.bodies.rights import Ticket
from cloudverge_auth.bodies.spaces import LogOut
from cloudverge_auth.expiry import moment_of, seconds_of
from cloudverge_auth.invites import Invite
from cloudverge_auth.mail import addresses
from cloudverge_auth.routes.requests import caller_of_request, refusals
from cloudverge_auth.routes.rights import signed_ticket
from cloudverge_auth.routes.spaces import ENTRIES, shown_log
from cloudverge_auth.services import Services
from cloudverge_auth.spaces import KEPT_DAYS
from cloudverge_protocol.ids import SpaceId
from cloudverge_wire.database import transaction


def _user(user: User) -> bodies.UserOut:
    return bodies.UserOut(
        user=user.user,
        user_id=user.user_id,
        admin=user.admin,
        disabled=user.disabled,
        quota_bytes=user.quota_bytes,
        quota_inodes=user.quota_inodes,
        created_at=user.created_at,
        spaces=user.spaces,
        restorable_until=user.restorable_until,
        suspended=user.suspended,
        display_name=user.display_name,
        signed_in_at=user.signed_in_at,
        email=user.email,
    )


def _invite(invite: Invite) -> bodies.InviteOut:
    return bodies.InviteOut(
        id=invite.id,
        admin=invite.admin,
        by=invite.by,
        created_at=invite.created_at,
        until=seconds_of(invite.until),
        state=invite.state,
        used_by=invite.used_by,
        to=invite.to,
        team=invite.team,
    )


def make_admin_routes(services: Services) -> APIRouter:
    """The routes for administrators."""
    router = APIRouter(prefix="/v1/admin", responses=refusals(401, 403))
    _add_users(router, services)
    _add_deletion(router, services)
    _add_invites(router, services)
    _add_keys(router, services)
    _add_usage(router, services)
    return router


def _add_usage(router: APIRouter, services: Services) -> None:
    @router.get("/all-spaces")
    async def list_spaces() -> list[bodies.AnySpace]:
        """The spaces of all users, also deleted ones that can still be restored."""
        return [bodies.AnySpace(**row) for row in await admin.all_spaces(services.pool)]

    @router.post("/ticket", responses=refusals(404))
    async def usage_ticket(request: Request) -> Ticket:
        """A ticket for the metaserver's ``/v1/usage`` and ``/v1/trash-time``. It opens no space of another user."""
        right = await tickets.for_member(services.pool, caller_of_request(request), "")
        identity = msgspec.structs.replace(right.identity, admin=True)
        return signed_ticket(services, msgspec.structs.replace(right, identity=identity))


def _add_keys(router: APIRouter, services: Services) -> None:
    @router.post("/keys", responses=refusals(429))
    async def rotate_keys(request: Request, now: bool = False) -> bodies.KeyMade:
        """Replace the signing keys of auth and the metaserver in three minutes. All users stay signed in.

        With ``now``, all servers refuse the old keys within seconds.
        """
        kid = await (services.keys.replace() if now else services.keys.rotate())
        action = "keys.replace" if now else "keys.rotate"
        async with transaction(services.pool) as connected:
            await audit.record(connected, caller_of_request(request), audit.ACCOUNTS, action, kid)
        return bodies.KeyMade(kid=kid)


def _add_users(router: APIRouter, services: Services) -> None:
    @router.get("/users")
    async def list_users() -> list[bodies.UserOut]:
        """All users."""
        return [_user(each) for each in await admin.list_users(services.pool)]

    @router.post("/users", status_code=201, responses=refusals(409))
    async def create_user(request: Request, body: bodies.NewUser) -> Fine:
        """Create an account with its first space, whatever the rule for sign-ups is."""
        await services.accounts.create(
            caller_of_request(request), body.user, body.password.get_secret_value()
        )
        return Fine()

    @router.patch("/users/{user}", responses=refusals(404, 409))
    async def change_user(request: Request, user: PathUser, body: bodies.UserChange) -> bodies.UserOut:
        """Disable or enable a user, change whether the user is an administrator, set the quota."""
        change = Change(body.disabled, body.admin, body.quota_bytes, body.quota_inodes)
        return _user(await admin.change_user(services.pool, caller_of_request(request), user, change))

    @router.put("/users/{user}/password", responses=refusals(404, 409))
    async def reset_password(request: Request, user: PathUser, body: bodies.NewPassword) -> Fine:
        """Set a user's password; ends all sign-ins of that user, but not your own."""
        new = body.new.get_secret_value()
        caller = caller_of_request(request)
        lost = await services.accounts.reset_password(caller, user, new)
        await addresses.tell_distrusted(services.mailer, caller, lost)
        return Fine()

    @router.get("/spaces")
    async def find_spaces(name: Annotated[SpaceName, Query()]) -> list[bodies.NamedSpace]:
        """The spaces of all users that have this name."""
        found = await admin.spaces_named(services.pool, name)
        return [bodies.NamedSpace(id=space, owner=owner) for space, owner in found.items()]

    @router.patch("/spaces/{space}", responses=refusals(404))
    async def change_space(request: Request, space: PathId, body: bodies.SpaceChange) -> Fine:
        """Set a space's quota."""
        quotas = (body.quota_bytes, body.quota_inodes)
        await admin.change_space(services.pool, caller_of_request(request), SpaceId(space), *quotas)
        return Fine()

    @router.get("/log")
    async def log(before: Before = 0, limit: Limit = ENTRIES) -> LogOut:
        """The log of changes to accounts."""
        return shown_log(await audit.read(services.pool, audit.ACCOUNTS, before, limit))


def _add_deletion(router: APIRouter, services: Services) -> None:
    @router.get("/users/{user}/deletion", responses=refusals(404, 409))
    async def preview_deletion(
        request: Request, user: PathUser, to: Annotated[UserName | None, Query()] = None
    ) -> bodies.DeletionOut:
        """What deleting a user would take away, or why it would be refused. Changes nothing."""
        plan = await deletion.preview(services.pool, caller_of_request(request), user, to or "")
        return bodies.DeletionOut(**msgspec.to_builtins(plan), days=KEPT_DAYS)

    @router.delete("/users/{user}", responses=refusals(404, 409))
    async def delete_user(request: Request, user: PathUser) -> bodies.UserOut:
        """Delete another user with the personal space. Access ends at once; the name stays taken for 7 days."""
        return _user(await deletion.delete(services.pool, caller_of_request(request), user))

    @router.post("/users/{user}/transfer", responses=refusals(404, 409))
    async def transfer_user(request: Request, user: PathUser, body: bodies.Receiver) -> bodies.UserOut:
        """Delete another user, and hand the files, shares and links over. A restore does not take them back."""
        return _user(await deletion.delete(services.pool, caller_of_request(request), user, body.to))

    @router.post("/users/{user}/restore", responses=refusals(404, 409))
    async def restore_user(request: Request, user: PathUser) -> bodies.UserOut:
        """Restore a deleted user with files, memberships, grants and links. Devices must sign in again."""
        return _user(await deletion.restore(services.pool, caller_of_request(request), user))


def _add_invites(router: APIRouter, services: Services) -> None:
    @router.post("/invites", status_code=201, responses=refusals(404))
    async def invite(request: Request, body: bodies.NewInvite | None = None) -> bodies.InviteMade:
        """Make a one-time invitation."""
        wanted = body or bodies.NewInvite()
        until = moment_of(wanted.until)
        caller = caller_of_request(request)
        number, secret = await invites.make(services.pool, caller, wanted.admin, until, wanted.space)
        return bodies.InviteMade(id=number, invite=secret)

    @router.get("/invites")
    async def list_invites() -> list[bodies.InviteOut]:
        """All invitations, the newest first."""
        return [_invite(each) for each in await invites.list_invites(services.pool)]

    @router.delete("/invites/{invite}", responses=refusals(404))
    async def revoke_invite(request: Request, invite: PathId) -> Fine:
        """Revoke an invitation."""
        await invites.revoke(services.pool, caller_of_request(request), invite)
        return Fine()

    @router.get("/policy")
    async def show_policy() -> bodies.Policy:
        """Who may sign up."""
        return bodies.Policy(sign_up=await policy.sign_up_policy(services.pool, services.accounts.defaults))

    @router.put("/policy")
    async def decide_policy(request: Request, body: bodies.Policy) -> bodies.Policy:
        """Set who may sign up, for all servers."""
        await policy.decide(services.pool, caller_of_request(request), body.sign_up)
        return body
