"""Routes for single sign-on that need a token: linking an account, and the provider's settings."""

import msgspec
from fastapi import APIRouter, Request

from cloudverge_auth import ssorefresh, ssosettings
from cloudverge_auth.bodies import signin as bodies
from cloudverge_auth.bodies.fields import Fine
from cloudverge_auth.routes.requests import caller_of_request, refusals
from cloudverge_auth.services import Services
from cloudverge_auth.ssosettings import Settings


def make_sso_routes(services: Services) -> APIRouter:
    """The routes for signed-in users and for administrators."""
    router = APIRouter(responses=refusals(401, 403, 404, 409, 429))

    async def linked(name: str | None = None) -> list[bodies.LinkedOut]:
        found = await ssorefresh.list_linked(services.pool, name)
        return [bodies.LinkedOut(**msgspec.structs.asdict(each)) for each in found]

    @router.post("/v1/sso/link")
    async def link(request: Request) -> bodies.SsoBegun:
        """Begin a sign-in at the provider, after which your account has single sign-on and no password."""
        caller = caller_of_request(request)
        url, binding = await services.sso.begin(f"user {caller.user}", linker=caller)
        return bodies.SsoBegun(url=url, binding=binding)

    @router.get("/v1/admin/sso")
    async def show() -> bodies.SsoOut:
        """The provider and its accounts."""
        now = await ssosettings.load(services.pool) or Settings("", "", "", ())
        known = {"issuer": now.issuer, "client_id": now.client_id, "redirect_uri": services.sso.back}
        return bodies.SsoOut(
            **known, allowed=list(now.allowed), domains=list(now.domains), accounts=await linked()
        )

    @router.put("/v1/admin/sso")
    async def set_provider(request: Request, body: bodies.SsoSettings) -> bodies.SsoSet:
        """Use this provider, if it answers and accepts the client."""
        wanted = body.model_dump() | {"secret": body.secret.get_secret_value()}
        caller, settings = caller_of_request(request), msgspec.convert(wanted, Settings)
        return bodies.SsoSet(warnings=await services.sso.set_provider(caller, settings))

    @router.delete("/v1/admin/sso")
    async def switch_off(request: Request) -> Fine:
        """Stop using the provider."""
        await services.sso.switch_off(caller_of_request(request))
        return Fine()

    @router.post("/v1/admin/sso/refresh")
    async def refresh(body: bodies.SsoRefresh) -> list[bodies.LinkedOut]:
        """Ask the provider about one user now, and return the result; or about all in the background."""
        await (
            ssorefresh.refresh_now(services.pool, body.user)
            if body.user
            else ssorefresh.refresh_soon(services.pool)
        )
        return await linked(body.user) if body.user else []

    return router
