"""Puts the routes of a server together."""

from functools import partial

from fastapi import APIRouter, FastAPI
from fastapi.routing import APIRoute
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp, Receive, Scope, Send


def add_routes(api: FastAPI, router: APIRouter) -> None:
    """Serve the routes of ``router`` as they are. They inherit no dependencies or defaults from ``api``.

    ``include_router`` would build the validators of each route a second time, which costs a server up to 5 MiB.
    """
    api.routes.extend(router.routes)


def refuse_undeclared_methods(api: FastAPI) -> None:
    """Let each route answer 405 to the methods that it does not declare. Call this after the last route is added.

    Recent versions of FastAPI give a HEAD request to the handler of GET. Such a request has no row in ``rights``, and
    skips the check of its origin. A handler of both GET and MOVE would take it for a MOVE, and restore an old version.
    """
    for route in api.routes:
        if isinstance(route, APIRoute):
            route.handle = partial(_handle_declared, route, route.handle)  # type: ignore[method-assign]


async def _handle_declared(
    route: APIRoute, handle: ASGIApp, scope: Scope, receive: Receive, send: Send
) -> None:
    if route.methods and scope["method"] not in route.methods:
        raise HTTPException(405, headers={"Allow": ", ".join(sorted(route.methods))})
    await handle(scope, receive, send)
