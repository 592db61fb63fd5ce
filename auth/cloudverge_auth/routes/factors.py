"""Routes for the second factors of a signed-in user, and for an administrator's rules about them."""

from urllib.parse import urlsplit

import msgspec
from fastapi import APIRouter, Request

from cloudverge_auth import browserlogin, factors
from cloudverge_auth.bodies import signin as bodies
from cloudverge_auth.bodies.fields import Fine, PathId, PathUser
from cloudverge_auth.routes.requests import caller_of_request, refusals
from cloudverge_auth.services import Services
from cloudverge_wire.database import connection


def host_of(services: Services) -> str:
    """The host name that authenticator apps show, so that users can tell two clusters apart."""
    return urlsplit(services.web_url).hostname or ""


def make_factor_routes(services: Services) -> APIRouter:
    """The routes for signed-in users. Each change needs a sign-in from the last five minutes."""
    router = APIRouter(responses=refusals(401, 403, 404, 409, 429))
    _add_totp(router, services)
    _add_passkeys(router, services)
    _add_rules(router, services)

    @router.get("/v1/factors")
    async def show(request: Request) -> bodies.FactorsOut:
        """What protects your account."""
        caller = caller_of_request(request)
        async with connection(services.pool) as connected:
            found = msgspec.structs.asdict(await factors.of_user(connected, caller.user))
        found["passkeys"] = msgspec.to_builtins(await services.passkeys.of_user(caller.user))
        return bodies.FactorsOut(**found, is_proved=caller.is_proved)

    @router.post("/v1/factors/recovery-codes")
    async def renew_codes(request: Request) -> bodies.RecoveryCodes:
        """Replace your recovery codes."""
        codes = await factors.renew_codes(services.pool, caller_of_request(request))
        return bodies.RecoveryCodes(recovery_codes=list(codes))

    @router.post("/v1/devices/waiting")
    async def connect(request: Request, body: bodies.BrowserCode) -> bodies.WaitingOut:
        """The device that shows this code after ``cv login --browser``; with ``agree``, sign it in as you."""
        caller, code = caller_of_request(request), body.code.get_secret_value()
        found = await browserlogin.find(services.pool, caller, code, agree=body.agree)
        return bodies.WaitingOut(device=found.device, address=found.address)

    return router


def _add_totp(router: APIRouter, services: Services) -> None:
    @router.post("/v1/factors/totp/begin")
    async def offer(request: Request) -> bodies.OfferOut:
        """A new secret for an authenticator app. Nothing changes until you confirm it."""
        caller = caller_of_request(request)
        async with factors.changing(services.pool, caller) as connected:
            made = await factors.offer(connected, caller.user, caller.user_name, host_of(services))
        return bodies.OfferOut(secret=made.secret, uri=made.uri)

    @router.post("/v1/factors/totp")
    async def confirm(request: Request, body: bodies.ACode) -> bodies.RecoveryCodes:
        """Confirm that secret with a code. It replaces an earlier one."""
        caller, code = caller_of_request(request), body.code.get_secret_value()
        codes = await factors.confirm(services.pool, caller, code, services.now_s())
        return bodies.RecoveryCodes(recovery_codes=list(codes))

    @router.delete("/v1/factors/totp")
    async def remove(request: Request) -> Fine:
        """Stop using an authenticator app."""
        await factors.remove_totp(services.pool, caller_of_request(request))
        return Fine()


def _add_passkeys(router: APIRouter, services: Services) -> None:
    @router.post("/v1/factors/passkeys/begin")
    async def begin(request: Request) -> bodies.Options:
        """Begin adding a passkey."""
        return bodies.Options(options=await services.passkeys.begin_adding(caller_of_request(request)))

    @router.post("/v1/factors/passkeys", responses=refusals(507))
    async def add(request: Request, body: bodies.NewPasskey) -> bodies.RecoveryCodes:
        """Add a passkey."""
        codes = await services.passkeys.add(
            caller_of_request(request), body.name, body.challenge, body.credential
        )
        return bodies.RecoveryCodes(recovery_codes=list(codes))

    @router.delete("/v1/passkeys/{passkey}")
    async def remove_passkey(request: Request, passkey: PathId) -> Fine:
        """Remove a passkey."""
        await services.passkeys.remove(caller_of_request(request), passkey)
        return Fine()


def _add_rules(router: APIRouter, services: Services) -> None:
    @router.get("/v1/admin/factors")
    async def policy() -> bodies.FactorPolicyOut:
        """Whether a second factor is required, and who has none."""
        is_required, without = await factors.policy(services.pool)
        return bodies.FactorPolicyOut(is_required=is_required, without=without)

    @router.put("/v1/admin/factors")
    async def require(request: Request, body: bodies.FactorPolicy) -> Fine:
        """Require a second factor at each sign-in by password, or stop that."""
        await factors.require(services.pool, caller_of_request(request), body.is_required)
        return Fine()

    @router.delete("/v1/admin/users/{user}/factors")
    async def reset(request: Request, user: PathUser) -> Fine:
        """Remove all second factors of a user who has lost them."""
        await factors.reset(services.pool, caller_of_request(request), user)
        return Fine()
