"""Puts the routes of a server together."""

from fastapi import APIRouter, FastAPI


def add_routes(api: FastAPI, router: APIRouter) -> None:
    """Serve the routes of ``router`` as they are. They inherit no dependencies or defaults from ``api``.

    ``include_router`` would build the validators of each route a second time, which costs a server up to 5 MiB.
    """
    api.routes.extend(router.routes)
