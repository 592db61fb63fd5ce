"""The application: token check, check of the kind of token, body limit, routes and errors, in this order.

The token check (``cloudverge_wire.tokencheck``) covers all paths except ``routes.PUBLIC``. It accepts access tokens
and the join token. Then ``Doors`` refuses callers with the wrong kind of token for the route, and callers who are not
administrators on the routes for administrators. All this happens before the body is read.
"""

from typing import TYPE_CHECKING, Final

from fastapi import FastAPI

from cloudverge_auth.admin import FOR_ADMINISTRATORS
from cloudverge_auth.growth import RefuseGrowth
from cloudverge_auth.routes import ADMIN, PUBLIC, is_for_servers
from cloudverge_auth.routes.admin import make_admin_routes
from cloudverge_auth.routes.devices import make_device_routes
from cloudverge_auth.routes.entry import make_entry_routes
from cloudverge_auth.routes.factors import make_factor_routes
from cloudverge_auth.routes.members import make_member_routes
from cloudverge_auth.routes.methods import make_method_routes
from cloudverge_auth.routes.people import make_people_routes
from cloudverge_auth.routes.rights import make_right_routes
from cloudverge_auth.routes.servers import make_enrolment_routes, make_operator_routes, make_server_routes
from cloudverge_auth.routes.spaces import make_space_routes
from cloudverge_auth.routes.sso import make_sso_routes
from cloudverge_auth.services import Services
from cloudverge_auth.signins import Caller, caller_of
from cloudverge_auth.tokens import INVALID_MESSAGE, verify_access
from cloudverge_protocol.errors import Code, Denied
from cloudverge_wire.bodylimit import LimitBody
from cloudverge_wire.databasedisk import DatabaseDisk
from cloudverge_wire.httperrors import answer_errors, send_error
from cloudverge_wire.jointoken import is_join_token
from cloudverge_wire.metrics import MeasureHttp
from cloudverge_wire.openapi import describe
from cloudverge_wire.tokencheck import RequireToken

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

JOINED: Final = "join"  # the claims of a caller with the join token


class Doors:
    """Refuses the wrong kind of token like a missing one, and tells other users that a route is for administrators."""

    def __init__(self, app: "ASGIApp") -> None:
        self._app = app

    async def __call__(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        refusal = self._refusal(scope) if scope["type"] == "http" and scope["path"] not in PUBLIC else None
        if refusal is None:
            await self._app(scope, receive, send)
        else:
            await send_error(send, refusal)

    @staticmethod
    def _refusal(scope: "Scope") -> Denied | None:
        claims = scope["state"]["claims"]
        if (claims == JOINED) != is_for_servers(scope["path"]):
            return Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        if scope["path"].startswith(ADMIN) and not (isinstance(claims, Caller) and claims.admin):
            return Denied(Code.FORBIDDEN, FOR_ADMINISTRATORS)
        return None


def make_api(services: Services) -> FastAPI:
    """The routes and error handlers alone, for the OpenAPI description and for tests."""
    api = FastAPI(
        title="CloudVerge auth", redoc_url=None, swagger_ui_oauth2_redirect_url=None, redirect_slashes=False
    )
    for make in (
        make_entry_routes,
        make_method_routes,
        make_enrolment_routes,
        make_factor_routes,
        make_sso_routes,
        make_people_routes,
        make_device_routes,
        make_space_routes,
        make_member_routes,
        make_right_routes,
        make_admin_routes,
        make_server_routes,
        make_operator_routes,
    ):
        api.include_router(make(services))
    answer_errors(api)
    describe(api, public=PUBLIC, token="access token of /v1/login; on routes for servers the join token")  # noqa: S106
    return api


def make_app(services: Services, disk: DatabaseDisk | None = None) -> "ASGIApp":
    """The application with all checks."""

    async def verify(token: str) -> object:
        if is_join_token(token, services.join_token):
            return JOINED
        access = verify_access(services.keys.ring, token, services.ids.cluster, services.now_s())
        return await caller_of(services.pool, access)

    api = RefuseGrowth(MeasureHttp(make_api(services), services.meter), disk or DatabaseDisk())
    return RequireToken(
        Doors(LimitBody(api)),
        public=PUBLIC,
        verify=verify,
        caller_of=lambda claims: claims.user if isinstance(claims, Caller) else None,
    )
