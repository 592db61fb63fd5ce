"""The answer to PROPFIND for lists that are not folders of the user, such as the trash. No I/O."""

from collections.abc import Iterable, Mapping
from xml.sax.saxutils import escape

from starlette.responses import Response

from cloudverge_client.pacing import paced
from cloudverge_web.dav.propfind import Multistatus
from cloudverge_web.views import shown_in_xml

FOLDER = "<d:collection/>"


async def multistatus(entries: Iterable[tuple[str, Mapping[str, object]]]) -> Response:
    """Each entry has its address, and its properties by name. ``d:resourcetype`` is XML, all others are text."""
    shown = Multistatus()
    async for address, properties in paced(entries):
        values = "".join(
            f"<{name}>{value if name == 'd:resourcetype' else escape(shown_in_xml(str(value)))}</{name}>"
            for name, value in properties.items()
        )
        shown.add(
            f"<d:response><d:href>{escape(address)}</d:href><d:propstat><d:prop>{values}</d:prop>"
            "<d:status>HTTP/1.1 200 OK</d:status></d:propstat></d:response>"
        )
    return shown.response()
