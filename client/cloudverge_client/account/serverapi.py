"""The HTTP routes of auth and the metaserver for signed-in users, with one method for each.

It contains routes, bodies and answers, and decides nothing.
"""

import ssl
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Final, TypeVar
from urllib.parse import quote

from cloudverge_client.account import answers as a
from cloudverge_client.account.authserver import AuthClient, Ticket, Tokens
from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.account.jsonhttp import TIMEOUT_S, JsonHttp
from cloudverge_client.account.tokens import SignIn
from cloudverge_protocol.errors import Code, Refused, Unavailable

PLACES_AT_ONCE: Final = 500
HEALTH_WITHIN_S: Final = 300.0  # damaged copies are read completely

T = TypeVar("T")
Body = dict[str, object]


class People:
    """The client. As an async context manager, it closes its connections to the metaserver, but not ``auth``."""

    def __init__(self, auth: AuthClient, sign_in: SignIn, endpoints: Endpoints) -> None:
        self._auth = auth
        self.sign_in = sign_in
        self._endpoints = endpoints
        self._metaservers: dict[str, JsonHttp] = {}

    async def __aenter__(self) -> "People":
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for server in self._metaservers.values():
            await server.aclose()

    @property
    def where(self) -> str:
        """The address of the server, for messages."""
        return self._endpoints.auth_url

    def tls(self) -> ssl.SSLContext | None:
        """The TLS settings for the servers of the cluster."""
        return self._endpoints.tls()

    async def web_url(self) -> str:
        """The address of the web page; "": the cluster has none."""
        return (await self._auth.keys()).web_url

    async def _ask(
        self, method: str, path: str, reply: type[T], body: Body | None = None, **params: object
    ) -> T:
        given = {name: str(value) for name, value in params.items() if value is not None}
        return await self.sign_in.asked(
            lambda access: self._auth.ask(method, path, reply, body=body, params=given or None, token=access)
        )

    # --- own account -----------------------------------------------------------------------------------------

    async def whoami(self) -> a.Who:
        return await self._ask("GET", "/v1/whoami", a.Who)

    async def log_out(self) -> None:
        await self._ask("POST", "/v1/logout", a.Fine)

    async def change_password(self, old: str, new: str) -> None:
        await self._ask("POST", "/v1/password", a.Fine, {"old": old, "new": new})

    async def claim(self, invite: str) -> None:
        await self._ask("POST", "/v1/claim", a.Fine, {"invite": invite})

    async def devices(self) -> list[a.Device]:
        return await self._ask("GET", "/v1/devices", list[a.Device])

    async def add_device(self, name: str) -> Tokens:
        """Sign in another device of this user."""
        return await self._ask("POST", "/v1/devices", Tokens, {"name": name})

    async def revoke_device(self, device: int) -> None:
        await self._ask("DELETE", f"/v1/devices/{device}", a.Fine)

    # --- spaces and members ------------------------------------------------------------------------------

    async def spaces(self) -> list[a.Space]:
        return await self._ask("GET", "/v1/spaces", list[a.Space])

    async def space(self, named: str) -> a.Space:
        """The caller's space of that name or number; raises Refused(NOT_FOUND), or when a name is ambiguous."""
        known = await self.spaces()
        found = [each for each in known if each.name == named]
        found = found or [each for each in known if named == str(each.id)]
        if not found:
            names = ", ".join(each.name for each in known) or "none"
            raise Refused(Code.NOT_FOUND, f"you have no space {named} (yours: {names})")
        if len(found) > 1:
            ids = ", ".join(str(each.id) for each in found)
            raise Refused(Code.INVALID, f"several spaces are called {named}: use one of the numbers {ids}")
        return found[0]

    async def create_space(self, name: str) -> a.Space:
        return await self._ask("POST", "/v1/spaces", a.Space, {"name": name})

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

    async def add_member(self, space: int, user: str, role: str) -> None:
        await self._ask("POST", f"/v1/spaces/{space}/members", object, {"user": user, "role": role})

    async def change_role(self, space: int, user: str, role: str) -> None:
        await self._ask("PATCH", f"/v1/spaces/{space}/members/{quote(user, safe='')}", object, {"role": role})

    async def remove_member(self, space: int, user: str) -> None:
        await self._ask("DELETE", f"/v1/spaces/{space}/members/{quote(user, safe='')}", object)

    # --- grants and links --------------------------------------------------------------------------------

    async def grants(self) -> list[a.Grant]:
        return await self._ask("GET", "/v1/grants", list[a.Grant])

    async def grant(self, body: Body) -> a.NewGrant:
        return await self._ask("POST", "/v1/grants", a.NewGrant, body)

    async def link(self, body: Body) -> a.NewLink:
        return await self._ask("POST", "/v1/links", a.NewLink, body)

    async def revoke(self, grant: int) -> None:
        await self._ask("DELETE", f"/v1/grants/{grant}", a.Fine)

    async def rights_log(self, space: int, limit: int) -> a.Log:
        return await self._ask("GET", f"/v1/spaces/{space}/log", a.Log, limit=limit)

    # --- administrators ----------------------------------------------------------------------------------

    async def users(self) -> list[a.UserAccount]:
        return await self._ask("GET", "/v1/admin/users", list[a.UserAccount])

    async def change_user(self, user: str, changes: Body) -> None:
        await self._ask("PATCH", f"/v1/admin/users/{quote(user, safe='')}", object, changes)

    async def deletion_of(self, user: str) -> a.Deletion:
        return await self._ask("GET", f"/v1/admin/users/{quote(user, safe='')}/deletion", a.Deletion)

    async def delete_user(self, user: str) -> a.UserAccount:
        return await self._ask("DELETE", f"/v1/admin/users/{quote(user, safe='')}", a.UserAccount)

    async def restore_user(self, user: str) -> a.UserAccount:
        return await self._ask("POST", f"/v1/admin/users/{quote(user, safe='')}/restore", a.UserAccount)

    async def reset_password(self, user: str, new: str) -> None:
        await self._ask("PUT", f"/v1/admin/users/{quote(user, safe='')}/password", a.Fine, {"new": new})

    async def change_space(self, space: int, changes: Body) -> None:
        await self._ask("PATCH", f"/v1/admin/spaces/{space}", object, changes)

    async def invite(self, body: Body) -> a.NewInvite:
        return await self._ask("POST", "/v1/admin/invites", a.NewInvite, body)

    async def invites(self) -> list[a.Invite]:
        return await self._ask("GET", "/v1/admin/invites", list[a.Invite])

    async def revoke_invite(self, invite: int) -> None:
        await self._ask("DELETE", f"/v1/admin/invites/{invite}", a.Fine)

    async def rotate_keys(self) -> a.NewKey:
        return await self._ask("POST", "/v1/admin/keys", a.NewKey)

    async def policy(self) -> a.Policy:
        return await self._ask("GET", "/v1/admin/policy", a.Policy)

    async def set_policy(self, sign_up: str) -> None:
        await self._ask("PUT", "/v1/admin/policy", object, {"sign_up": sign_up})

    async def accounts_log(self, limit: int) -> a.Log:
        return await self._ask("GET", "/v1/admin/log", a.Log, limit=limit)

    # --- the metaserver, with a ticket -------------------------------------------------------------------

    async def ticket(self, space: int | str, grant: int | None = None) -> Ticket:
        return await self.sign_in.asked(lambda access: self._auth.ticket(access, space, grant))

    async def share_names(self) -> list[a.ShareName]:
        """The lasting names of all that others share with the user."""
        return await self.sign_in.asked(self._auth.share_names)

    async def thing(self, ticket: Ticket, path: str, *, departed: bool = False) -> a.Thing:
        """The committed file or folder at ``path`` below the ticket's root; ``departed``: also one that is gone."""
        asked = {"path": path} | ({"departed": "true"} if departed else {})
        return await self._ask_meta(ticket, "/v1/path", a.Thing, asked)

    async def health(self, ticket: Ticket, path: str) -> a.Health:
        """The copies of the file at ``path``, or the files below it that lack some."""
        return await self._ask_meta(ticket, "/v1/health", a.Health, {"path": path}, HEALTH_WITHIN_S)

    async def places(self, ticket: Ticket, inos: Sequence[int]) -> dict[int, str]:
        """The current paths of these inodes below the ticket's root, without deleted ones."""
        found: dict[int, str] = {}
        for at in range(0, len(inos), PLACES_AT_ONCE):
            asked = {"inos": ",".join(map(str, inos[at : at + PLACES_AT_ONCE]))}
            found |= (await self._ask_meta(ticket, "/v1/places", a.Places, asked)).paths
        return found

    async def search(self, ticket: Ticket, name: str) -> dict[int, str]:
        """The paths of files and folders whose name contains this text, by inode."""
        return (await self._ask_meta(ticket, "/v1/search", a.Places, {"name": name})).paths

    async def cluster(self, ticket: Ticket) -> dict[str, Any]:
        """The storage servers, and the state of all copies."""
        return await self._ask_meta(ticket, "/v1/status", dict[str, Any], {})

    async def files_log(
        self, ticket: Ticket, ino: int, *, below: bool, before: int | None = None, limit: int | None = None
    ) -> a.Log:
        """The changes to an inode, or also to all below it."""
        asked = {"ino": ino, "below": "true" if below else "false", "before": before, "limit": limit}
        given = {name: str(value) for name, value in asked.items() if value is not None}
        return await self._ask_meta(ticket, "/v1/log", a.Log, given)

    async def _ask_meta(
        self, ticket: Ticket, path: str, reply: type[T], params: dict[str, str], timeout_s: float = TIMEOUT_S
    ) -> T:
        # the folder of a cluster on this machine has the newest address, because the ports change
        url = self._endpoints.metaserver_url or ticket.metaserver_url
        if not url:
            raise Unavailable(Code.UNAVAILABLE, f"{self.where} does not know where the metaserver is")
        server = self._metaservers.get(url)
        if server is None:
            server = self._metaservers[url] = JsonHttp("metaserver", url, self._endpoints.tls())
        return await server.ask("GET", path, reply, params=params, token=ticket.ticket, timeout_s=timeout_s)
