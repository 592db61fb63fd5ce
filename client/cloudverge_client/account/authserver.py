"""The auth server's HTTP interface, as a mount uses it: sign up, sign in, refresh, tickets.

Each route has one method. ``serverapi`` has the routes that only commands use. The repr of a value never shows a
secret.
"""

import base64
import json
import ssl

import httpx
import msgspec

from cloudverge_client.account.answers import ShareName
from cloudverge_client.account.jsonhttp import JsonHttp


class Keys(msgspec.Struct, frozen=True):
    """The public information of a cluster: its id, and the address of its web page, if it has one."""

    cluster: str
    web_url: str = ""
    history: str = ""  # the id of the database history, which changes with each restore


class Authority(msgspec.Struct, frozen=True):
    """The CA certificate of the cluster, as PEM. It is empty if the cluster has no CA of its own."""

    ca: str = ""


class Tokens(msgspec.Struct, frozen=True):
    """The tokens that a device gets when it signs in or refreshes."""

    access_token: str
    access_expires_s: float
    refresh_token: str
    cluster: str
    # A token that works once after the servers were restored from a backup. If empty, the earlier one stays valid.
    spare_token: str = ""
    one_address: str = ""  # empty: the cluster has none
    user: str = ""  # the user's name; set only at a new sign-in
    recovery_codes: tuple[str, ...] = ()  # set if this sign-in has set up the first second factor

    def __repr__(self) -> str:
        return f"<tokens of cluster {self.cluster}>"


class Metaserver(msgspec.Struct, frozen=True):
    """The addresses of one metaserver."""

    frames: str  # HOST:PORT for the binary protocol, which mounts use
    url: str


class Ticket(msgspec.Struct, frozen=True):
    """An identity ticket for one space, or for the folder of one grant."""

    ticket: str
    expires_s: float
    space: int
    role: str
    grant: int | None = None
    root: int | None = None  # the shared folder
    label: str = ""  # the name of the space or folder, for the user
    metaserver: str = ""  # HOST:PORT for the binary protocol; empty: auth does not know it
    metaserver_url: str = ""
    one_address: str = ""  # empty: the cluster has none
    history: str = ""  # see ``Keys``
    # The other metaservers. They accept the same requests as the first one.
    further: tuple[Metaserver, ...] = ()
    by: str = ""  # for a machine: the user who has made its token
    by_name: str = ""  # the display name of that user

    @property
    def device_name(self) -> str:
        """The device's name as ``cv devices`` shows it, or empty.

        The signature is not checked: this is only a label.
        """
        return self._claim("dname")

    @property
    def account(self) -> str:
        """The user's name, with ``~ID`` if a deleted user had it before; empty if the ticket has none."""
        return self._claim("name")

    @property
    def until_s(self) -> int:
        """When the right itself ends, in Unix seconds; 0: never."""
        until = self._claim("until")
        return int(until) if until.isdecimal() else 0

    @property
    def is_spent(self) -> bool:
        """Whether this is a copy without the signature, as ``spent`` makes it."""
        return not self.expires_s

    def spent(self) -> Ticket:
        """A copy with the claims but without the signature. It gives no access, so it may be stored on disk."""
        claims = [*self.ticket.split("."), ""][1]
        return msgspec.structs.replace(self, ticket=f".{claims}.", expires_s=0.0)

    def _claim(self, name: str) -> str:
        try:
            return str(json.loads(base64.urlsafe_b64decode(self.ticket.split(".")[1]))[name])
        except ValueError, LookupError, TypeError:
            return ""

    def __repr__(self) -> str:
        return f"<ticket for space {self.space} as {self.role}>"


class SpaceInfo(msgspec.Struct, frozen=True):
    """A space that the user may mount."""

    id: int
    name: str
    role: str


class AuthClient(JsonHttp):
    """The routes of one auth server that a mount uses.

    Those on the way to a ticket work between all protocol versions, so that a mount that is not upgraded still learns
    of its revocation. Their bodies may only get further fields.
    """

    def __init__(
        self,
        url: str,
        tls: ssl.SSLContext | None = None,
        transport: httpx.AsyncBaseTransport | None = None,
        web_token: str = "",
    ) -> None:
        super().__init__("auth server", url, tls, transport)
        # Proves to auth that the caller is the web server. An upload link uses a machine token. If that token was
        # handed over from a deleted user, who may still know it, auth accepts it only from the web server.
        self._proof = {"x-join-token": web_token} if web_token else None

    async def keys(self) -> Keys:
        """The cluster of this server."""
        return await self.ask("GET", "/v1/keys", Keys, in_any_version=True)

    async def authority(self) -> Authority:
        """The cluster's CA certificate."""
        return await self.ask("GET", "/v1/ca", Authority)

    async def sign_up(self, user: str, password: str, device: str, invite: str = "") -> Tokens:
        """Create an account with its first space, and sign in."""
        body: dict[str, object] = {"user": user, "password": password, "device": device}
        return await self.ask(
            "POST", "/v1/signup", Tokens, body=body | ({"invite": invite} if invite else {})
        )

    async def sign_in(self, user: str, password: str, device: str) -> Tokens:
        """Sign in."""
        body: dict[str, object] = {"user": user, "password": password, "device": device}
        return await self.ask("POST", "/v1/login", Tokens, body=body)

    async def refresh(self, refresh_token: str, next_token: str) -> Tokens:
        """New tokens for a signed-in device. Afterwards, ``refresh_token`` only serves to repeat this request."""
        body: dict[str, object] = {"refresh_token": refresh_token, "next_token": next_token}
        explain = {
            "explain": "true"
        }  # without it, auth of version 2 calls a disabled user's sign-in merely expired
        return await self.ask("POST", "/v1/refresh", Tokens, body=body, params=explain, in_any_version=True)

    async def prolong(self, access_token: str, refresh_token: str) -> Tokens:
        """A new access token, without replacing ``refresh_token``.

        auth refuses this unless the refresh token was issued in the present hour. The caller must then ``refresh``.
        """
        body: dict[str, object] = {"refresh_token": refresh_token}
        return await self.ask(
            "POST", "/v1/prolong", Tokens, body=body, token=access_token, in_any_version=True
        )

    async def ticket(self, access_token: str, space: int | str, grant: int | None = None) -> Ticket:
        """An identity ticket for a space (id, name, or "" for the user's first), or for a grant."""
        body: dict[str, object] = {"space": space} if grant is None else {"space": "", "grant": grant}
        ticket = await self.ask(
            "POST", "/v1/tickets", Ticket, body=body, token=access_token, in_any_version=True
        )
        self.check_version()
        return ticket

    async def machine_ticket(self, machine_token: str) -> Ticket:
        """An identity ticket for a machine."""
        body: dict[str, object] = {"token": machine_token}
        ticket = await self.ask(
            "POST", "/v1/machine", Ticket, body=body, headers=self._proof, in_any_version=True
        )
        self.check_version()
        return ticket

    async def spaces(self, access_token: str) -> list[SpaceInfo]:
        """The spaces that the user may mount."""
        return await self.ask("GET", "/v1/spaces", list[SpaceInfo], token=access_token)

    async def share_names(self, access_token: str) -> list[ShareName]:
        """The stable folder names of all spaces and grants that others share with the user."""
        params = {"view": "folders"}
        return await self.ask("GET", "/v1/spaces", list[ShareName], params=params, token=access_token)
