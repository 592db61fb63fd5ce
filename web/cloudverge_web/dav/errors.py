"""Errors in the form that Nextcloud's apps show to their users. Pure."""

import html
import re
from xml.sax.saxutils import escape

from starlette.responses import Response

from cloudverge_protocol.jsontext import readable
from cloudverge_web.views import shown_in_xml


def for_apps(status: int, message: str) -> Response:
    """An error as XML."""
    body = (
        '<?xml version="1.0" encoding="utf-8"?><d:error xmlns:d="DAV:" xmlns:s="http://sabredav.org/ns">'
        f"<s:exception>CloudVerge</s:exception><s:message>{escape(shown_in_xml(readable(message)))}</s:message></d:error>"
    )
    return Response(body, status, media_type="application/xml")


def message_in(page: bytes) -> str:
    """The text of one of WsgiDAV's pages for errors."""
    found = re.search(r"<p>(?:\d{3} [^:<]*: )?(.*?)</p>", page.decode(errors="replace"), re.DOTALL)
    return html.unescape(found[1]) if found else "this request was refused"
