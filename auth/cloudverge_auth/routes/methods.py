"""Routes without a token for the sign-ins that take several requests."""

from urllib.parse import urlsplit

from fastapi import APIRouter, Request

from cloudverge_auth import browserlogin, ssosettings, steps
from cloudverge_auth.bodies import signin as bodies
from cloudverge_auth.bodies.people import LogIn, SignedIn
from cloudverge_auth.routes.entry import credentials_of, signed_in
from cloudverge_auth.routes.factors import host_of
from cloudverge_auth.routes.requests import address_of, refusals
from cloudverge_auth.services import Services
from cloudverge_protocol.errors import Code, Refused


def make_method_routes(services: Services) -> APIRouter:
    """The routes for all callers."""
    router = APIRouter(prefix="/v1/login", responses=refusals(401, 403, 404, 409, 429, 507))
    _add_browser(router, services)

    @router.get("/methods")
    async def methods() -> bodies.Methods:
        """The ways to sign in beside a password."""
        settings = await ssosettings.load(services.pool)
        sso = urlsplit(settings.issuer).netloc if settings else ""
        has_mail = await services.mailer.settings() is not None
        return bodies.Methods(sso=sso, passkeys=services.passkeys.origin, can_reset=has_mail)

    @router.post("/totp")
    async def offer_totp(request: Request, body: LogIn) -> bodies.OfferOut:
        """A secret for a user who needs a second factor to sign in. ``/v1/login`` with its code confirms it."""
        offer = await services.accounts.offer_totp(credentials_of(services, request, body), host_of(services))
        return bodies.OfferOut(secret=offer.secret, uri=offer.uri)

    @router.post("/passkey/begin")
    async def begin_passkey(request: Request) -> bodies.Options:
        """Begin a sign-in with a passkey."""
        return bodies.Options(options=await services.passkeys.begin_sign_in(address_of(services, request)))

    @router.post("/passkey")
    async def with_passkey(body: bodies.PasskeyLogIn) -> SignedIn:
        """Sign in with a passkey."""
        return signed_in(
            services, await services.passkeys.sign_in(body.challenge, body.credential, body.device)
        )

    @router.post("/sso/begin")
    async def begin_sso(request: Request, body: bodies.SsoBegin) -> bodies.SsoBegun:
        """Begin a sign-in at the provider."""
        address = address_of(services, request)
        url, binding = await services.sso.begin(address, is_proof=body.is_proof, is_separate=body.is_separate)
        return bodies.SsoBegun(url=url, binding=binding)

    @router.post("/sso")
    async def with_sso(body: bodies.SsoLogIn) -> SignedIn:
        """Sign in with the provider's code. The first sign-in creates or links the account."""
        binding = body.binding.get_secret_value()
        return signed_in(services, await services.sso.finish(body.state, binding, body.code, body.device))

    return router


def _add_browser(router: APIRouter, services: Services) -> None:
    @router.post("/browser/begin")
    async def begin_browser(request: Request, body: bodies.BrowserBegin) -> bodies.BrowserBegun:
        """Begin a sign-in that the user confirms on the page."""
        if not services.web_url:
            raise Refused(Code.NOT_SUPPORTED, "this cluster has no web page: sign in with your password")
        device = body.device or "unnamed device"
        token, code = await browserlogin.begin(services.pool, device, address_of(services, request))
        url, life_s = f"{services.web_url}/connect", int(steps.LIFE.total_seconds())
        return bodies.BrowserBegun(token=token, code=code, url=url, expires_s=life_s)

    @router.post("/browser")
    async def poll_browser(request: Request, body: bodies.BrowserPoll) -> bodies.BrowserResult:
        """The sign-in, once the user has confirmed it. A known device shows its spare token in ``X-Spare-Token``."""
        spare_token = request.headers.get("x-spare-token", "")
        made = await browserlogin.poll(services.pool, body.token.get_secret_value(), spare_token)
        return bodies.BrowserResult(signed_in=signed_in(services, made) if made else None)
