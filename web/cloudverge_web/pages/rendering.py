"""Fills the templates with what all pages show: the user, the spaces, a message."""

import hashlib
from importlib import resources
from typing import Any, Final

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import HTMLResponse

from cloudverge_protocol.jsontext import readable
from cloudverge_web.devices import Place
from cloudverge_web.views import name_of
from cloudverge_web.visits import Visit

PACKAGE: Final = "cloudverge_web"
NOTES: Final = {
    "saved": "Saved.",
    "deleted": "Moved to the trash.",
    "restored": "Restored.",
    "moved": "Moved.",
    "copied": "Copied.",
    "revoked": "The device was signed out.",
}


def _version() -> str:
    """A part of the addresses of styles and scripts, so that browsers can cache them for ever."""
    found = hashlib.sha256()
    for file in sorted(resources.files(PACKAGE).joinpath("static").iterdir(), key=lambda each: each.name):
        if file.is_file():
            found.update(file.read_bytes())
    return found.hexdigest()[:10]


class Pages:
    """Renders pages."""

    def __init__(self) -> None:
        self._templates = Environment(
            loader=PackageLoader(PACKAGE), autoescape=True, undefined=StrictUndefined, trim_blocks=True,
            lstrip_blocks=True,
        )  # fmt: skip
        self._templates.globals.update(
            static=f"/static/{_version()}",
            user="",
            spaces=(),
            message="",
            heading="",
            note="",
            watch="",
            title="",
            is_admin=False,
        )

    def public(self, template: str, status: int = 200, **values: Any) -> HTMLResponse:  # noqa: ANN401
        """A page for everyone. ``message``: an error, which becomes a sentence."""
        if message := values.get("message"):
            values["message"] = message[:1].upper() + message[1:] + ("" if message.endswith(".") else ".")
        return HTMLResponse(readable(self._templates.get_template(template).render(values)), status)

    async def page(
        self,
        visit: Visit,
        template: str,
        status: int = 200,
        *,
        place: Place | None = None,
        **values: Any,  # noqa: ANN401
    ) -> HTMLResponse:
        """A page for a signed-in user. ``place``: the current space."""
        spaces = [
            {"place": str(each), "name": name_of(found), "is_current": each == place}
            for each, found in await visit.places()
        ]
        values |= {
            "user": visit.who.user,
            "is_admin": visit.who.admin,
            "place": place,
            "spaces": spaces,
            "note": NOTES.get(values.get("note", ""), ""),
        }
        return self.public(template, status, **values)
