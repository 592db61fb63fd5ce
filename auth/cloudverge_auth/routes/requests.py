"""Helpers for routes: the caller of a request, and the errors for the OpenAPI description."""

from typing import Any, Final

from fastapi import Request

from cloudverge_auth.services import Services
from cloudverge_auth.signins import Caller
from cloudverge_wire.jointoken import is_of_web
from cloudverge_wire.openapi import problems

OF_ALL: Final = (400, 413, 503, 504)


def refusals(*statuses: int) -> dict[int | str, dict[str, Any]]:
    """The ``responses`` of a route with these errors in addition to OF_ALL."""
    return problems(*sorted({*OF_ALL, *statuses}))


def caller_of_request(request: Request) -> Caller:
    """The signed-in caller. The token check has made sure that there is one."""
    caller = request.state.claims
    assert isinstance(caller, Caller)
    return caller


def address_of(services: Services, request: Request) -> str:
    """The IP address of the client. The web server passes on that of the browser, with its token as a proof."""
    if is_of_web(request.headers.get("x-join-token", ""), services.join_token):
        return request.headers.get("x-client-address", "")
    return request.client.host if request.client else ""
