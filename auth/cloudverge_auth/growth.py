"""Refuses new accounts, spaces and rights while the disk of the database is almost full.

Everything else passes: users must sign in to delete files, and must be able to take rights away.
"""

import re
from typing import Final

from starlette.types import ASGIApp, Receive, Scope, Send

from cloudverge_wire.databasedisk import DatabaseDisk
from cloudverge_wire.httperrors import send_error

_CREATING: Final = re.compile(
    r"/v1/(signup|admin/users|admin/(mail/)?invites|spaces|spaces/[^/]+/members|grants|links)"
)


class RefuseGrowth:
    """ASGI middleware that refuses the routes of _CREATING while the disk is almost full."""

    def __init__(self, app: ASGIApp, disk: DatabaseDisk) -> None:
        self._app, self._disk = app, disk

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        creates = scope["type"] == "http" and scope["method"] == "POST" and _CREATING.fullmatch(scope["path"])
        if creates and not self._disk.allows_growth():
            await send_error(send, self._disk.refusal("accounts, spaces, shares or links"))
        else:
            await self._app(scope, receive, send)
