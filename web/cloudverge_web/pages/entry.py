"""Signing in, signing up and signing out in a browser."""

import re
import secrets
from collections.abc import Callable
from typing import Final

import trio
from fastapi import APIRouter, Request
from starlette.responses import JSONResponse, RedirectResponse, Response

from cloudverge_client.account.authserver import Tokens
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_web.devices import BROWSER, Devices
from cloudverge_web.pages.forms import form_of
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.visits import COOKIE, COOKIE_S, visit_of
from cloudverge_wire.httperrors import status_of

CODE_LIFE_S: Final = 60.0
CODES_MAX: Final = 1000
_BROWSERS: Final = (
    "Nextcloud",
    "Edg",
    "Firefox",
    "Chromium",
    "Chrome",
    "Safari",
)  # in this order: Edge also says Chrome
_SYSTEMS: Final = ("Android", "iPhone", "iPad", "Windows", "Mac", "Linux")

Enter = Callable[[str, str], Response]  # sets the cookie with the secret, and goes to a page


def browser_name(agent: str) -> str:
    """A name for the list of devices, such as "Firefox on Linux (web 7f3a)"."""
    browser = next((each for each in _BROWSERS if each in agent), "Browser").replace("Edg", "Edge")
    system = next((f" on {each}" for each in _SYSTEMS if each in agent), "")
    return f"{browser}{system} (web {secrets.token_hex(2)})"


def next_page(text: str) -> str:
    """The page after signing in. It must be one of ours."""
    return text if re.match(r"/(?![/\\])[^\s]*$", text) else "/"


class Codes:
    """One-time codes with which ``cv web`` opens a browser that is signed in."""

    def __init__(self) -> None:
        self._held: dict[str, tuple[str, float]] = {}

    def add(self, secret: str) -> str:
        """A code for a secret."""
        now = trio.current_time()
        self._held = {code: held for code, held in self._held.items() if held[1] > now}
        if len(self._held) >= CODES_MAX:
            raise Refused(Code.BUSY, "too many sign-ins at once: try again in a minute")
        code = secrets.token_urlsafe(24)
        self._held[code] = secret, now + CODE_LIFE_S
        return code

    def take(self, code: str) -> str:
        """The secret; empty if the code is not valid (any more)."""
        secret, until_s = self._held.pop(code, ("", 0.0))
        return secret if trio.current_time() < until_s else ""


def make_entry_routes(pages: Pages, devices: Devices, *, is_secure: bool, auth_port: int = 0) -> APIRouter:
    """Routes without a sign-in, and the one that ends it."""
    router = APIRouter()

    def enter(secret: str, target: str) -> Response:
        response = RedirectResponse(target, 303)
        response.set_cookie(COOKIE, secret, COOKIE_S, httponly=True, samesite="lax", secure=is_secure)
        return response

    _add_forms(router, pages, devices, enter)
    _add_codes(router, devices, enter)

    @router.post("/sign-out")
    async def sign_out(request: Request) -> Response:
        """End the sign-in of this browser."""
        await devices.end(visit_of(request).device)
        response = RedirectResponse("/sign-in", 303)
        response.delete_cookie(COOKIE)
        return response

    @router.options("/")
    async def lead_to_webdav() -> Response:
        """Windows asks here first, whatever folder its user connects."""
        return RedirectResponse("/dav/", 301)

    @router.get("/sign-in-port")
    async def sign_in_port() -> int:
        """The port of auth, for ``cv login`` with the address of this page; 0 at a one address."""
        return auth_port

    @router.get("/healthz")
    async def healthz() -> dict[str, str]:
        """Whether this process runs."""
        return {"status": "ok"}

    return router


def _add_forms(router: APIRouter, pages: Pages, devices: Devices, enter: Enter) -> None:
    def form_page(request: Request, *, status: int = 200, **values: str) -> Response:
        known = {"next": request.query_params.get("next", "/"), "name": ""}
        known["invite"] = request.query_params.get("invite", "")
        return pages.public("entry.html", status, is_new=request.url.path == "/sign-up", **(known | values))

    @router.get("/sign-in")
    @router.get("/sign-up")
    async def ask(request: Request) -> Response:
        """The form to sign in, or to create an account."""
        return form_page(request)

    @router.post("/sign-in")
    @router.post("/sign-up")
    async def signed_in(request: Request) -> Response:
        """Sign in, and go to the page that the user wanted."""
        form = await form_of(request)
        user, target = form.text("user").strip(), next_page(form.text("next"))
        name = browser_name(request.headers.get("user-agent", ""))
        address = request.client.host if request.client else ""
        invite = (
            form.text("invite").strip().rpartition("invite=")[2] if request.url.path == "/sign-up" else None
        )
        try:
            return enter(await devices.log_in(user, form.text("password"), name, address, invite), target)
        except CloudVergeError as error:
            known = {"next": target, "name": user, "invite": invite or "", "message": error.message}
            return form_page(request, status=status_of(error.code), **known)


def _add_codes(router: APIRouter, devices: Devices, enter: Enter) -> None:
    codes = Codes()

    @router.post("/handover")
    async def hand_over(request: Request) -> Response:
        """``cv web`` has signed in a new device for the browser that it opens next."""
        form = await form_of(request)
        tokens = Tokens("", 0.0, form.text("refresh_token"), "")
        return JSONResponse({"code": codes.add(await devices.adopt(form.text("user"), tokens, BROWSER))})

    @router.get("/enter")
    async def enter_with_code(request: Request, code: str = "") -> Response:
        """Sign in with a code of ``cv web``."""
        came_from = request.headers.get("sec-fetch-site", "none")
        secret = codes.take(code) if came_from == "none" else ""  # not from a link or picture of another page
        if not secret:
            raise Refused(Code.NOT_FOUND, "this address has expired: run cv web again")
        return enter(secret, "/")
