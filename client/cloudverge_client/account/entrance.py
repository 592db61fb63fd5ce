"""The routes of auth that need no sign-in, because they lead to one: second factors, passkeys, single sign-on."""

from typing import Final

import msgspec

from cloudverge_client.account import answers as a
from cloudverge_client.account.authserver import AuthClient, Tokens

PROVIDER_WITHIN_S: Final = 30.0  # auth may wait for several answers of the provider of single sign-on


class _Polled(msgspec.Struct, frozen=True):
    signed_in: Tokens | None


class Invitation(msgspec.Struct, frozen=True):
    """An invitation to sign up: who invites, to which team, and at which e-mail address. Each may be empty."""

    by: str
    team: str
    admin: bool
    to: str


class Reset(msgspec.Struct, frozen=True):
    """The account that a link for a new password belongs to. ``needs_code``: a second factor's code is required."""

    user: str
    needs_code: bool
    has_totp: bool


class Entrance:
    """The client for these routes. The web server uses ``headers`` to tell auth the address of the browser."""

    def __init__(self, auth: AuthClient, headers: dict[str, str] | None = None) -> None:
        self._auth, self._headers = auth, headers

    async def _post[T](self, path: str, reply: type[T], **body: object) -> T:
        return await self._auth.ask(
            "POST",
            f"/v1/{path}",
            reply,
            body=body or None,
            headers=self._headers,
            timeout_s=PROVIDER_WITHIN_S,
        )

    async def methods(self) -> a.Methods:
        """The ways to sign in beside a password."""
        return await self._auth.ask("GET", "/v1/login/methods", a.Methods)

    async def with_password(self, user: str, password: str, device: str, code: str = "") -> Tokens:
        """Sign in with a password, and with the ``code`` of a second factor if the account has one."""
        more = {"code": code} if code else {}
        return await self._post("login", Tokens, user=user, password=password, device=device, **more)

    async def sign_up(
        self, user: str, password: str, device: str, invite: str, display_name: str = ""
    ) -> Tokens:
        """Create an account, and sign in."""
        more = {"invite": invite} if invite else {}
        more |= {"display_name": display_name} if display_name else {}
        return await self._post("signup", Tokens, user=user, password=password, device=device, **more)

    async def invitation(self, secret: str) -> Invitation:
        """Look up an invitation by its secret. Raises Denied if nobody can sign up with it."""
        return await self._post("signup/invitation", Invitation, secret=secret)

    async def begin_reset(self, account: str) -> None:
        """Have a link for a new password mailed. ``account`` is a user name or an e-mail address."""
        await self._post("reset/begin", a.Fine, account=account)

    async def look_at_reset(self, secret: str) -> Reset:
        """Look up the account of a link for a new password, without using the link up."""
        return await self._post("reset/look", Reset, secret=secret)

    async def finish_reset(self, secret: str, password: str, code: str) -> None:
        """Set a new password. It signs nobody in."""
        await self._post("reset", a.Fine, secret=secret, password=password, code=code)

    async def offer(self, user: str, password: str) -> a.Offer:
        """Get a secret for an authenticator app, for a user who must set up a second factor before signing in.

        The user then confirms it by passing a code from the app to ``with_password``.
        """
        return await self._post("login/totp", a.Offer, user=user, password=password)

    async def begin_passkey(self) -> str:
        """Begin a sign-in with a passkey. Returns the options for the browser's WebAuthn call, as JSON."""
        return (await self._post("login/passkey/begin", a.Options)).options

    async def with_passkey(self, challenge: str, credential: str, device: str) -> Tokens:
        """Finish a sign-in with a passkey. ``credential`` is the browser's answer, as JSON."""
        return await self._post(
            "login/passkey", Tokens, challenge=challenge, credential=credential, device=device
        )

    async def begin_sso(self, *, is_proof: bool, is_separate: bool) -> a.SsoBegun:
        """Begin a single sign-on.

        ``is_proof``: the provider must authenticate the user again. ``is_separate``: if the user name is taken, the new
        account gets that name with a number.
        """
        return await self._post("login/sso/begin", a.SsoBegun, is_proof=is_proof, is_separate=is_separate)

    async def with_sso(self, state: str, code: str, binding: str, device: str) -> Tokens:
        """Finish a single sign-on with the ``state`` and ``code`` that the provider has given the browser."""
        return await self._post("login/sso", Tokens, state=state, code=code, binding=binding, device=device)

    async def begin_browser(self, device: str) -> a.BrowserBegun:
        """Ask for a sign-in that the user confirms on the web page."""
        return await self._post("login/browser/begin", a.BrowserBegun, device=device)

    async def poll_browser(self, token: str) -> Tokens | None:
        """The tokens of a sign-in from ``begin_browser``, or None until the user has confirmed it."""
        return (await self._post("login/browser", _Polled, token=token)).signed_in
