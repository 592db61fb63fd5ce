"""How an app gets its password: the user confirms it in a browser.

Desktop apps open the page in a browser, and poll for the password ("login flow v2"). Phone apps show the page
themselves, and get the password in a redirect to an nc:// address.
"""

import hashlib
import secrets
import time
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import jwt
from cachetools import TTLCache
from fastapi import APIRouter, Request
from starlette.responses import JSONResponse, Response

from cloudverge_protocol.errors import Code, Refused
from cloudverge_web.devices import Devices
from cloudverge_web.pages.entering import browser_name
from cloudverge_web.pages.forms import form_of
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.visits import HEADERS, own_address, visit_of

GRANTED_MAX: Final = 1000
POLICY: Final = "content-security-policy"
LIFE_S: Final = 20 * 60
AGENT_CHARS: Final = 57  # with the number behind it, the longest name that auth accepts


class Asking(NamedTuple):
    """An app that asks for a password. ``key``: a hash of the token with which it asks for the result."""

    key: str
    name: str


class AppSignIns:
    """Apps that wait for their password.

    Nothing is kept until the user agrees: what we must know is in the address of the page, signed. So strangers cannot
    use up any room here.
    """

    def __init__(self) -> None:
        self._secret = jwt.Key.load(secrets.token_hex(32), "HS256")
        self._granted: TTLCache[str, tuple[str, str]] = TTLCache(GRANTED_MAX, LIFE_S)

    def begin(self, name: str) -> tuple[str, str]:
        """The token for the app, and the code in the address of the page."""
        token = secrets.token_urlsafe(48)
        claims = {"key": _key_of(token), "name": name, "exp": time.time() + LIFE_S}
        return token, jwt.encode(claims, self._secret, "HS256")

    def asking(self, code: str) -> Asking:
        """The app with this code. Raises Refused."""
        try:
            claims = jwt.decode(code, self._secret, ["HS256"])
        except jwt.InvalidTokenError:
            raise Refused(Code.NOT_FOUND, "this sign-in has expired: start it again in the app") from None
        return Asking(claims["key"], claims["name"])

    def is_granted(self, asking: Asking) -> bool:
        """Whether the user has agreed already."""
        return asking.key in self._granted

    def grant(self, asking: Asking, user: str, password: str) -> None:
        """The user has agreed."""
        self._granted[asking.key] = user, password

    def take(self, token: str) -> tuple[str, str] | None:
        """The user and the password, once."""
        return self._granted.pop(_key_of(token), None)


def _key_of(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def app_name(agent: str) -> str:
    """The name of an app in the list of devices."""
    if "Nextcloud" in agent:
        return browser_name(agent)
    return f"{agent.strip()[:AGENT_CHARS] or 'app'} ({secrets.token_hex(2)})"


def make_signin_routes(pages: Pages, devices: Devices) -> APIRouter:
    """Routes for apps."""
    router, apps = APIRouter(), AppSignIns()
    _add_phones(router, pages, devices)

    @router.post("/index.php/login/v2")
    async def begin(request: Request) -> dict[str, Any]:
        """An app asks for a page that it can open, and for a token to ask for the result."""
        token, code = apps.begin(app_name(request.headers.get("user-agent", "")))
        base = own_address(request)
        return {
            "poll": {"token": token, "endpoint": f"{base}/index.php/login/v2/poll"},
            "login": f"{base}/login/v2/flow/{code}",
        }

    @router.post("/index.php/login/v2/poll")
    async def poll(request: Request) -> Response:
        """The password, once the user has agreed."""
        granted = apps.take((await form_of(request)).text("token"))
        if granted is None:
            return JSONResponse([], 404)
        user, password = granted
        return JSONResponse({"server": own_address(request), "loginName": user, "appPassword": password})

    @router.get("/login/v2/flow/{code}")
    async def ask(request: Request, code: str) -> Response:
        """Ask the user."""
        return await pages.page(visit_of(request), "grant.html", app=apps.asking(code).name, is_done=False)

    @router.post("/login/v2/flow/{code}")
    async def agree(request: Request, code: str) -> Response:
        """The user has agreed."""
        asking, user = apps.asking(code), visit_of(request).who.user
        if not apps.is_granted(asking):
            apps.grant(asking, user, await _new_password(request, devices, asking.name))
        return await pages.page(visit_of(request), "grant.html", app=asking.name, is_done=True)

    return router


def _add_phones(router: APIRouter, pages: Pages, devices: Devices) -> None:
    @router.get("/index.php/login/flow")
    async def ask_on_phone(request: Request) -> Response:
        """The same for a phone, which shows this page itself."""
        name = app_name(request.headers.get("user-agent", ""))
        page = await pages.page(visit_of(request), "grant.html", app=name, is_done=False)
        page.headers[POLICY] = HEADERS[POLICY].replace("form-action 'self'", "form-action 'self' nc:")
        return page

    @router.post("/index.php/login/flow")
    async def agree_on_phone(request: Request) -> Response:
        """Give the password to the app by its own address."""
        password = await _new_password(request, devices, app_name(request.headers.get("user-agent", "")))
        server = own_address(request)
        target = (
            f"nc://login/server:{server}&user:{quote(visit_of(request).who.user)}&password:{quote(password)}"
        )
        return Response(status_code=303, headers={"location": target})


async def _new_password(request: Request, devices: Devices, name: str) -> str:
    visit = visit_of(request)
    return await devices.adopt(visit.who.user, await visit.device.people.add_device(name, is_app=True))
