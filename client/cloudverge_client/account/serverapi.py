"""The HTTP routes of auth and the metaserver for signed-in users, with one method for each.

``metaroutes`` has those of the metaserver. This module contains routes, bodies and answers, and decides nothing.
"""

import ssl
from typing import Final
from urllib.parse import quote

from cloudverge_client.account import answers as a
from cloudverge_client.account.authserver import AuthClient, Ticket, Tokens
from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.account.entrance import PROVIDER_WITHIN_S, Entrance
from cloudverge_client.account.mailroutes import MailRoutes
from cloudverge_client.account.metaroutes import MetaRoutes
from cloudverge_client.account.tokens import SignIn
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.typed import folded, user_of

GRANTS_AT_ONCE: Final = cap(5000, tiny=2)  # the page size, for given and for received grants each

Body = dict[str, object]
# A member with this prefix is a group. No user name has a colon.
GROUP = "group:"


def group_in(member: str) -> str | None:
    """The group that the name of a member means, or None. Its case is kept, because it matters to sign-in providers."""
    member = member.strip()
    return member[len(GROUP) :].strip() if member.lower().startswith(GROUP) else None


def _in_path(user: str) -> str:
    return quote(user_of(user), safe="", errors="replace")


class People(MetaRoutes):
    """The client for all routes of a signed-in user.

    As an async context manager, it closes its connections to the metaserver, but not those of ``auth``.
    """

    def __init__(self, auth: AuthClient, sign_in: SignIn, endpoints: Endpoints) -> None:
        super().__init__(endpoints)
        self._auth = auth
        self.sign_in = sign_in
        self.mail = MailRoutes(auth, sign_in)

    def tls(self) -> ssl.SSLContext | None:
        """The TLS settings for the servers of the cluster."""
        return self._endpoints.tls()

    async def web_url(self) -> str:
        """The address of the web page; "": the cluster has none."""
        return (await self._auth.keys()).web_url

    async def offers_sso(self) -> bool:
        """Whether the cluster has single sign-on."""
        return bool((await Entrance(self._auth).methods()).sso)

    async def _ask[T](
        self, method: str, path: str, reply: type[T], body: Body | None = None, **params: object
    ) -> T:
        given = {name: str(value) for name, value in params.items() if value is not None}
        return await self.sign_in.asked(
            lambda access: self._auth.ask(method, path, reply, body=body, params=given or None, token=access)
        )

    async def _ask_patiently[T](self, method: str, path: str, reply: type[T], body: Body | None = None) -> T:
        return await self.sign_in.asked(
            lambda access: self._auth.ask(
                method, path, reply, body=body, token=access, timeout_s=PROVIDER_WITHIN_S
            )
        )

    # --- own account -----------------------------------------------------------------------------------------

    async def whoami(self) -> a.Who:
        return await self._ask("GET", "/v1/whoami", a.Who)

    async def set_display_name(self, name: str) -> None:
        await self._ask("PATCH", "/v1/whoami", a.Fine, {"display_name": name})

    async def log_out(self, *, leave: bool = False) -> None:
        """Sign out. With ``leave``, also revoke this device."""
        await self._ask("POST", "/v1/logout", a.Fine, leave=leave or None)

    async def prove(self, fresh: Tokens) -> None:
        """Let this sign-in count as recent, which changes to the account's protection require.

        ``fresh`` has the tokens of a new sign-in of the same device.
        """
        await self._ask("POST", "/v1/proof", a.Fine, {"access_token": fresh.access_token})

    async def log_out_others(self) -> None:
        await self._ask("POST", "/v1/logout/others", a.Fine)

    async def change_password(self, old: str, new: str) -> None:
        await self._ask("POST", "/v1/password", a.Fine, {"old": old, "new": new})

    async def claim(self, invite: str) -> None:
        await self._ask("POST", "/v1/claim", a.Fine, {"invite": invite})

    async def devices(self, *, revoked: bool = False) -> list[a.Device]:
        return await self._ask("GET", "/v1/devices", list[a.Device], revoked=revoked or None)

    async def additions_of(self, device: int) -> a.Additions:
        return await self._ask("GET", f"/v1/devices/{device}/additions", a.Additions)

    async def revoke_with_additions(self, device: int) -> a.Additions:
        """Revoke a device together with what it has added. Returns the additions that remain."""
        return await self._ask_patiently("DELETE", f"/v1/devices/{device}/additions", a.Additions)

    async def add_device(self, name: str, *, is_app: bool = False) -> Tokens:
        """Sign in another device of this user. For an app, auth may require that our own sign-in is recent."""
        more: Body = {"is_app": True} if is_app else {}
        return await self._ask("POST", "/v1/devices", Tokens, {"name": name} | more)

    async def waiting_device(self, code: str, *, agree: bool) -> a.Waiting:
        return await self._ask("POST", "/v1/devices/waiting", a.Waiting, {"code": code, "agree": agree})

    async def revoke_device(self, device: int) -> None:
        await self._ask("DELETE", f"/v1/devices/{device}", a.Fine)

    # --- second factors and single sign-on ---------------------------------------------------------------

    async def factors(self) -> a.Factors:
        return await self._ask("GET", "/v1/factors", a.Factors)

    async def offer_totp(self) -> a.Offer:
        return await self._ask("POST", "/v1/factors/totp/begin", a.Offer)

    async def confirm_totp(self, code: str) -> tuple[str, ...]:
        return (await self._ask("POST", "/v1/factors/totp", a.RecoveryCodes, {"code": code})).recovery_codes

    async def remove_totp(self) -> None:
        await self._ask("DELETE", "/v1/factors/totp", a.Fine)

    async def renew_recovery_codes(self) -> tuple[str, ...]:
        return (await self._ask("POST", "/v1/factors/recovery-codes", a.RecoveryCodes)).recovery_codes

    async def begin_passkey(self) -> str:
        return (await self._ask("POST", "/v1/factors/passkeys/begin", a.Options)).options

    async def add_passkey(self, name: str, challenge: str, credential: str) -> tuple[str, ...]:
        body: Body = {"name": name, "challenge": challenge, "credential": credential}
        return (await self._ask("POST", "/v1/factors/passkeys", a.RecoveryCodes, body)).recovery_codes

    async def remove_passkey(self, passkey: int) -> None:
        await self._ask("DELETE", f"/v1/passkeys/{passkey}", a.Fine)

    async def link_sso(self) -> a.SsoBegun:
        return await self._ask_patiently("POST", "/v1/sso/link", a.SsoBegun)

    # --- spaces and members ------------------------------------------------------------------------------

    async def spaces(self) -> list[a.Space]:
        return await self._ask("GET", "/v1/spaces", list[a.Space])

    async def space(self, named: str) -> a.Space:
        """The caller's space of that name or number; raises Refused(NOT_FOUND), or when a name is ambiguous."""
        known = await self.spaces()
        found = [each for each in known if each.name == named]
        found = found or [each for each in known if named == str(each.id)]
        found = found or [each for each in known if folded(each.name) == folded(named.strip())]
        if not found:
            names = ", ".join(each.name for each in known) or "none"
            raise Refused(Code.NOT_FOUND, f"you have no space {named} (yours: {names})")
        if len(found) > 1:
            ids = ", ".join(str(each.id) for each in found)
            raise Refused(Code.INVALID, f"several spaces are called {named}: use one of the numbers {ids}")
        return found[0]

    async def create_space(self, name: str, *, quota_bytes: int = 0) -> a.Space:
        """Create a team space. With a quota of 0, it gets the cluster's quota for new spaces."""
        return await self._ask("POST", "/v1/spaces", a.Space, {"name": name, "quota_bytes": quota_bytes})

    async def delete_space(self, space: int, *, now: bool) -> None:
        await self._ask("DELETE", f"/v1/spaces/{space}", a.Fine, now=now)

    async def deleted_spaces(self) -> list[a.DeletedSpace]:
        return await self._ask("GET", "/v1/spaces/deleted", list[a.DeletedSpace])

    async def deleted_space(self, named: str) -> a.DeletedSpace:
        """The last deleted space of that name, or the one of that number; raises Refused(NOT_FOUND)."""
        known = await self.deleted_spaces()
        for each in known:
            if named in (each.name, str(each.id)):
                return each
        names = ", ".join(each.name for each in known) or "none"
        raise Refused(Code.NOT_FOUND, f"you cannot restore a space {named} (deleted: {names})")

    async def restore_space(self, space: int) -> a.RestoredSpace:
        return await self._ask("POST", f"/v1/spaces/{space}/restore", a.RestoredSpace)

    async def accept_space(self, space: int) -> None:
        await self._ask("POST", f"/v1/spaces/{space}/accept", a.Fine)

    async def members(self, space: int) -> list[a.Member]:
        return await self._ask("GET", f"/v1/spaces/{space}/members", list[a.Member])

    async def members_and_groups(self, space: int) -> list[a.Member]:
        """The groups and then the members of a space.

        A group is named ``group:NAME``, which ``add_member``, ``change_role`` and ``remove_member`` accept.
        """
        groups = await self._ask("GET", f"/v1/spaces/{space}/groups", list[a.Group])
        return [a.Member(GROUP + each.group, each.role, each.since) for each in groups] + await self.members(
            space
        )

    async def _put_group(self, space: int, group: str, role: str) -> None:
        if role == "owner":
            raise Refused(Code.INVALID, "a group can be editor or reader: add each owner by name")
        await self._ask("PUT", f"/v1/spaces/{space}/groups", a.Fine, {"group": group, "role": role})

    async def add_member(self, space: int, user: str, role: str) -> None:
        if (group := group_in(user)) is not None:
            await self._put_group(space, group, role)
            return
        await self._ask("POST", f"/v1/spaces/{space}/members", object, {"user": user_of(user), "role": role})

    async def change_role(self, space: int, user: str, role: str) -> None:
        if (group := group_in(user)) is not None:
            if all(each.user != GROUP + group for each in await self.members_and_groups(space)):
                raise Refused(Code.NOT_FOUND, f"the group {group} is no member of this space: add it first")
            await self._put_group(space, group, role)
            return
        await self._ask("PATCH", f"/v1/spaces/{space}/members/{_in_path(user)}", object, {"role": role})

    async def remove_member(self, space: int, user: str) -> None:
        if (group := group_in(user)) is not None:
            await self._ask("DELETE", f"/v1/spaces/{space}/groups", a.Fine, group=group)
            return
        await self._ask("DELETE", f"/v1/spaces/{space}/members/{_in_path(user)}", object)

    # --- grants and links --------------------------------------------------------------------------------

    async def grants(self, *, files: bool = False, exact: bool = False) -> list[a.Grant]:
        """All grants that the user has given or received. The path of a received grant has only its last component.

        ``files``: include the single files that the user has received. ``exact``: raise Unavailable if auth cannot tell
        the present inodes of the shared files.
        """
        found, before = list[a.Grant](), 0
        while True:
            asked = {"files": files or None, "before": before or None, "limit": GRANTS_AT_ONCE}
            page = await self._ask("GET", "/v1/grants", list[a.Grant], None, exact=exact or None, **asked)
            ids = [[each.id for each in page if each.direction == way] for way in ("given", "received")]
            following = max((min(some) for some in ids if len(some) >= GRANTS_AT_ONCE), default=0)
            if not following:
                return found + page
            # Given and received grants are paged separately, but with one cursor. Those below it come again on the next
            # page.
            found += [each for each in page if each.id >= following]
            before = following

    async def received_containing(self, space: int, path: str) -> list[a.Grant]:
        """The user's received grants whose folders contain this path. Unlike in ``grants``, their paths are whole."""
        return await self._ask("GET", "/v1/grants", list[a.Grant], containing=path or "/", space=space)

    async def suggested(self, search: str = "", *, me: bool = False) -> list[a.Person]:
        return await self._ask(
            "GET", "/v1/people", list[a.Person], search=search or None, me="true" if me else None
        )

    async def is_directory_open(self) -> bool:
        return (await self._ask("GET", "/v1/admin/directory", a.Directory)).is_open

    async def open_directory(self, is_open: bool) -> None:
        await self._ask("PUT", "/v1/admin/directory", a.Fine, {"is_open": is_open})

    async def grant(self, body: Body) -> a.NewGrant:
        to = {"to": user_of(str(body["to"]))} if body.get("to") else {}
        return await self._ask("POST", "/v1/grants", a.NewGrant, body | to)

    async def link(self, body: Body) -> a.NewLink:
        return await self._ask("POST", "/v1/links", a.NewLink, body)

    async def change_grant(self, grant: int, changes: Body) -> None:
        await self._ask("PATCH", f"/v1/grants/{grant}", a.Fine, changes)

    async def revoke(self, grant: int) -> None:
        await self._ask("DELETE", f"/v1/grants/{grant}", a.Fine)

    async def rights_log(self, space: int, limit: int, before: int | None = None) -> a.Log:
        return await self._ask("GET", f"/v1/spaces/{space}/log", a.Log, limit=limit, before=before)

    # --- administrators ----------------------------------------------------------------------------------

    async def users(self) -> list[a.UserAccount]:
        return await self._ask("GET", "/v1/admin/users", list[a.UserAccount])

    async def create_user(self, user: str, password: str) -> None:
        await self._ask("POST", "/v1/admin/users", a.Fine, {"user": user_of(user), "password": password})

    async def change_user(self, user: str, changes: Body) -> None:
        await self._ask("PATCH", f"/v1/admin/users/{_in_path(user)}", object, changes)

    async def deletion_of(self, user: str, to: str = "") -> a.Deletion:
        path = f"/v1/admin/users/{_in_path(user)}/deletion"
        return await self._ask("GET", path, a.Deletion, to=user_of(to) if to else None)

    async def transfer_user(self, user: str, to: str) -> None:
        await self._ask("POST", f"/v1/admin/users/{_in_path(user)}/transfer", object, {"to": user_of(to)})

    async def all_spaces(self) -> list[a.AnySpace]:
        return await self._ask("GET", "/v1/admin/all-spaces", list[a.AnySpace])

    async def usage(self) -> a.Usage:
        ticket = await self._ask("POST", "/v1/admin/ticket", Ticket)
        return await self._ask_meta(ticket, "/v1/usage", a.Usage, {})

    async def trash_time(self) -> a.TrashTime:
        ticket = await self._ask("POST", "/v1/admin/ticket", Ticket)
        return await self._ask_meta(ticket, "/v1/trash-time", a.TrashTime, {})

    async def set_trash_time(self, days: int, *, dry_run: bool = False) -> a.TrashTime:
        ticket = await self._ask("POST", "/v1/admin/ticket", Ticket)
        asked = {"days": str(days), "dry_run": str(dry_run).lower()}
        return await self._ask_meta(ticket, "/v1/trash-time", a.TrashTime, asked, method="PUT")

    async def indexing(self) -> a.Indexing:
        ticket = await self._ask("POST", "/v1/admin/ticket", Ticket)
        return await self._ask_meta(ticket, "/v1/indexing", a.Indexing, {})

    async def set_indexing(self, *, is_on: bool) -> a.Indexing:
        ticket = await self._ask("POST", "/v1/admin/ticket", Ticket)
        return await self._ask_meta(ticket, "/v1/indexing", a.Indexing, {"is_on": str(is_on)}, method="PUT")

    async def delete_user(self, user: str) -> a.UserAccount:
        return await self._ask("DELETE", f"/v1/admin/users/{_in_path(user)}", a.UserAccount)

    async def restore_user(self, user: str) -> a.UserAccount:
        return await self._ask("POST", f"/v1/admin/users/{_in_path(user)}/restore", a.UserAccount)

    async def reset_password(self, user: str, new: str) -> None:
        await self._ask("PUT", f"/v1/admin/users/{_in_path(user)}/password", a.Fine, {"new": new})

    async def spaces_named(self, name: str) -> list[a.NamedSpace]:
        return await self._ask("GET", "/v1/admin/spaces", list[a.NamedSpace], name=name)

    async def change_space(self, space: int, changes: Body) -> None:
        await self._ask("PATCH", f"/v1/admin/spaces/{space}", object, changes)

    async def invite(self, body: Body) -> a.NewInvite:
        return await self._ask("POST", "/v1/admin/invites", a.NewInvite, body)

    async def invites(self) -> list[a.Invite]:
        return await self._ask("GET", "/v1/admin/invites", list[a.Invite])

    async def revoke_invite(self, invite: int) -> None:
        await self._ask("DELETE", f"/v1/admin/invites/{invite}", a.Fine)

    async def rotate_keys(self, *, now: bool = False) -> a.NewKey:
        return await self._ask("POST", "/v1/admin/keys", a.NewKey, now=now or None)

    async def policy(self) -> a.Policy:
        return await self._ask("GET", "/v1/admin/policy", a.Policy)

    async def set_policy(self, sign_up: str) -> None:
        await self._ask("PUT", "/v1/admin/policy", object, {"sign_up": sign_up})

    async def factor_policy(self) -> a.FactorPolicy:
        return await self._ask("GET", "/v1/admin/factors", a.FactorPolicy)

    async def require_factors(self, is_required: bool) -> None:
        await self._ask("PUT", "/v1/admin/factors", a.Fine, {"is_required": is_required})

    async def reset_factors(self, user: str) -> None:
        await self._ask("DELETE", f"/v1/admin/users/{_in_path(user)}/factors", a.Fine)

    async def sso(self) -> a.Sso:
        return await self._ask("GET", "/v1/admin/sso", a.Sso)

    async def set_sso(self, body: Body) -> list[str]:
        """Set the provider of single sign-on. Returns warnings for the administrator."""
        return (await self._ask_patiently("PUT", "/v1/admin/sso", a.SsoSet, body)).warnings

    async def end_sso(self) -> None:
        await self._ask("DELETE", "/v1/admin/sso", a.Fine)

    async def refresh_sso(self, user: str | None) -> list[a.Linked]:
        return await self._ask_patiently("POST", "/v1/admin/sso/refresh", list[a.Linked], {"user": user})

    async def accounts_log(self, limit: int, before: int | None = None) -> a.Log:
        return await self._ask("GET", "/v1/admin/log", a.Log, limit=limit, before=before)

    # --- tickets for the metaserver ----------------------------------------------------------------------

    async def ticket(self, space: int | str, grant: int | None = None) -> Ticket:
        return await self.sign_in.asked(lambda access: self._auth.ticket(access, space, grant))

    async def share_names(self) -> list[a.ShareName]:
        """The stable folder names of all spaces and grants that others share with the user."""
        return await self.sign_in.asked(self._auth.share_names)
