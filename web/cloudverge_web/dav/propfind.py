"""The answer to PROPFIND, in turns and in little memory. WsgiDAV would build one tree of all entries.

The answer is complete before its first byte is sent, because sync clients delete what a list lacks. It waits in
compressed form, which is about a twentieth of its size.
"""

import zlib
from collections.abc import AsyncIterator, Iterable
from functools import lru_cache
from typing import Any, Final, NamedTuple
from xml.dom import XML_NAMESPACE
from xml.sax.saxutils import escape, quoteattr

from starlette.responses import Response, StreamingResponse
from wsgidav.dav_error import DAVError, get_http_status_string
from wsgidav.util import etree

from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import Code, Refused
from cloudverge_web.dav.resources import LISTED, NC, OC, Resource
from cloudverge_web.dav.xmlbodies import xml_in
from cloudverge_web.views import shown_in_xml
from cloudverge_web.wholefolders import holding

NAMES_MAX: Final = 200
VALUES_MAX: Final = 10_000_000  # names times entries
ANSWER_BYTES_MAX: Final = 1024 * 1024 * 1024
PACKED_BYTES_MAX: Final = 32 * 1024 * 1024
PIECE_BYTES: Final = 128 * 1024
# The apps for macOS and iOS find elements by these prefixes.
_PREFIXES: Final = {"DAV:": "d", OC.strip("{}"): "oc", NC.strip("{}"): "nc"}
_DECLARED: Final = "".join(f' xmlns:{prefix}="{namespace}"' for namespace, prefix in _PREFIXES.items())
_MODES: Final = {
    "{DAV:}allprop": "allprop",
    "{DAV:}propname": "name",
    "{DAV:}name": "name",
    "{DAV:}prop": "named",
}


class Wanted(NamedTuple):
    """The arguments of ``Resource.get_properties``."""

    mode: str
    names: list[str] | None = None


def wanted_in(body: bytes) -> Wanted:
    """Raises Refused. Pure."""
    if not body:
        return Wanted("allprop")
    request = xml_in(body)
    modes = {_MODES[each.tag] for each in request if each.tag in _MODES} or {"named"}
    if request.tag != "{DAV:}propfind" or len(modes) > 1:
        raise Refused(Code.INVALID, "the body must be a propfind with one of prop, allprop and propname")
    names = list(dict.fromkeys(each.tag for each in request.iterfind("{DAV:}prop/*")))
    if len(names) > NAMES_MAX:
        raise Refused(Code.TOO_BIG, f"a request may name at most {NAMES_MAX} properties: ask for fewer")
    return Wanted("named", names) if "named" in modes else Wanted(modes.pop())


def entry_of(resource: Resource, wanted: Wanted) -> str:
    """The XML for one file or folder."""
    blocks: dict[str, list[str]] = {}
    for name, value in resource.get_properties(wanted.mode, name_list=wanted.names):
        is_missing = isinstance(value, DAVError)
        status = get_http_status_string(value) if is_missing else "200 OK"
        blocks.setdefault(status, []).append(_property(name, None if is_missing else value))
    listed = "".join(
        f"<d:propstat><d:prop>{''.join(values)}</d:prop><d:status>HTTP/1.1 {status}</d:status></d:propstat>"
        for status, values in blocks.items()
    )
    return f"<d:response><d:href>{escape(resource.get_href())}</d:href>{listed}</d:response>"


@lru_cache(1024)
def _tags_of(name: str) -> tuple[str, str]:
    namespace, _, local = name.removeprefix("{").rpartition("}")
    if prefix := "xml" if namespace == XML_NAMESPACE else _PREFIXES.get(namespace):
        return f"{prefix}:{local}", f"{prefix}:{local}"
    return (f"x:{local} xmlns:x={quoteattr(namespace)}", f"x:{local}") if namespace else (local, local)


def _property(name: str, value: Any) -> str:  # noqa: ANN401  # nothing, text or an XML element
    if value is None or isinstance(value, str | int):
        inner = "" if value is None else escape(shown_in_xml(str(value)))
    elif value.attrib or any(each.tail or not isinstance(each.tag, str) for each in value):
        return str(etree.tostring(value, encoding="unicode"))
    else:
        inner = escape(value.text or "") + "".join(_property(each.tag, each) for each in value)
    start, end = _tags_of(name)
    return f"<{start}>{inner}</{end}>" if inner else f"<{start} />"


class Multistatus:
    """An answer that is being made."""

    def __init__(self) -> None:
        self._pieces, self._rest = list[bytes](), bytearray()
        self._packed_bytes = self._size_bytes = 0
        self.add(f'<?xml version="1.0" encoding="utf-8" ?>\n<d:multistatus{_DECLARED}>')

    def add(self, text: str) -> None:
        """Add the XML of an entry. Raises Refused(TOO_BIG)."""
        self._rest += text.encode()
        if len(self._rest) >= PIECE_BYTES:
            self._pieces.append(zlib.compress(self._rest, 1))
            self._packed_bytes += len(self._pieces[-1])
            self._size_bytes += len(self._rest)
            self._rest.clear()
        if self._size_bytes > ANSWER_BYTES_MAX or self._packed_bytes > PACKED_BYTES_MAX:
            raise Refused(
                Code.TOO_BIG,
                "this list would exceed 1 GiB, or 32 MiB when compressed: ask for fewer properties",
            )

    def response(self) -> Response:
        """End the list."""
        self.add("</d:multistatus>")

        async def unpacked(pieces: Iterable[bytes]) -> AsyncIterator[bytes]:
            async for piece in paced(pieces):
                yield zlib.decompress(piece)
            yield bytes(self._rest)

        headers = {"content-type": "application/xml; charset=utf-8"}
        if not self._pieces:
            return Response(bytes(self._rest), 207, headers)
        headers["content-length"] = str(self._size_bytes + len(self._rest))
        return StreamingResponse(unpacked(self._pieces), 207, headers)


async def answer_for(top: Resource, own_entry: str, wanted: Wanted) -> Response:
    """``own_entry``: that of ``top`` if it is asked for alone; empty for a list. Raises CloudVergeError."""
    packed = Multistatus()
    packed.add(own_entry)
    if not own_entry:
        if len(wanted.names or ()) * top.inode.entries > VALUES_MAX:
            raise Refused(Code.TOO_BIG, f"a list has at most {VALUES_MAX:,} values: ask for fewer properties")
        async with holding(top.files, top.inode):
            async for each in paced(await top.with_members()):
                await each.prepare(wanted.names)
                each.environ[LISTED] = each
                packed.add(entry_of(each, wanted))
    return packed.response()
