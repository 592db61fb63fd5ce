"""Applies a table of ``rights``: finds the rows of a request, and the routes that lack one."""

import re
from collections.abc import Callable, Collection, Iterable

lazy from starlette.applications import Starlette
lazy from starlette.types import ASGIApp, Receive, Scope, Send

from cloudverge_protocol.errors import Denied
from cloudverge_wire.httperrors import send_error
from cloudverge_wire.rights import Role, Routes, Rule


def check_declared(offered: Iterable[object], table: Collection[object]) -> None:
    """Raise LookupError if a route or a frame has no row."""
    if missing := [each for each in offered if each not in table]:
        raise LookupError(f"no right is declared for {missing}: add rows to cloudverge_wire.rights")


def routes_of(api: Starlette) -> set[tuple[str, str]]:
    """The methods and paths of an application, as the tables write them."""
    from fastapi import routing  # chunkservers use this module without FastAPI

    found = set[tuple[str, str]]()
    for route in routing.iter_route_contexts(api.routes):
        methods, path = getattr(route, "methods", None), getattr(route, "path", "")
        found |= {(method, path) for method in methods} if methods else {("*", path + "/{path:path}")}
    return found


def public_paths(table: Routes) -> tuple[str, ...]:
    """The paths that need no token."""
    return tuple(dict.fromkeys(path for (_, path), rule in table.items() if Role.STRANGER in rule.roles))


class RouteRules:
    """Finds the rules for a request. For a path without a row, ``absent`` returns the roles that may learn of that."""

    def __init__(self, table: Routes, absent: Callable[[str], Role]) -> None:
        self._absent = absent
        self._rows = [(method, _pattern(path), rule) for (method, path), rule in table.items()]

    def of(self, method: str, path: str) -> list[Rule]:
        """The rules that a request must meet: those of all routes that could get it."""
        found = [rule for own, pattern, rule in self._rows if own in (method, "*") and pattern.match(path)]
        return (
            found
            or [Rule(rule.roles) for _, pattern, rule in self._rows if pattern.match(path)]
            or [Rule(self._absent(path))]
        )


def _pattern(path: str) -> re.Pattern[str]:
    """The regular expression for a route's path.

    It must match every path that Starlette routes there, or a request could avoid its rule. That includes a path with a
    trailing newline.
    """
    parts = re.split(r"({[^}]+})", path)
    parts[::2] = map(re.escape, parts[::2])
    parts[1::2] = (".*" if each.endswith(":path}") else "[^/]+" for each in parts[1::2])
    return re.compile("".join(parts) + "$", re.DOTALL)


class RequireRight:
    """Middleware behind ``RequireToken``. ``refusal`` judges the caller's claims (None: no token) by a rule."""

    def __init__(
        self, app: ASGIApp, rules: RouteRules, refusal: Callable[[Rule, object], Denied | None]
    ) -> None:
        self._app, self._rules, self._refusal = app, rules, refusal

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            claims = scope.get("state", {}).get("claims")
            for rule in self._rules.of(scope["method"], scope["path"]):
                if Role.STRANGER not in rule.roles and (refused := self._refusal(rule, claims)):
                    return await send_error(send, refused)
        return await self._app(scope, receive, send)
