"""Reads XML from users within limits, so that all later work on it is small. Pure."""

from typing import Final
from xml.etree.ElementTree import Element
from xml.parsers import expat

from wsgidav.util import etree

from cloudverge_protocol.errors import Code, Refused

BYTES_MAX: Final = 256 * 1024
NODES_MAX: Final = 1000
DEPTH_MAX: Final = 32
NAME_CHARS_MAX: Final = 255


def _too_large(limit: str) -> Refused:
    return Refused(Code.TOO_BIG, f"the XML of a request may have at most {limit}: ask for less at a time")


class _Meter:
    """Handlers for a pass that leaves namespaces alone: a parser would repeat a long one in each name."""

    def __init__(self, nodes_max: int) -> None:
        self._nodes_max, self._nodes, self._depth = nodes_max, 0, 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        self._nodes, self._depth = self._nodes + 1 + len(attributes), self._depth + 1
        if self._nodes > self._nodes_max or self._depth > DEPTH_MAX:
            raise _too_large(f"{self._nodes_max} elements and attributes, in {DEPTH_MAX} levels")
        namespaces = (value for key, value in attributes.items() if key.startswith("xmlns"))
        if max(map(len, (name, *namespaces))) > NAME_CHARS_MAX:
            raise _too_large(f"{NAME_CHARS_MAX} characters in a name or a namespace")

    def end(self, name: str) -> None:
        self._depth -= 1

    def doctype(self, name: str, system: str | None, public: str | None, has_definitions: bool) -> None:
        if has_definitions:
            raise ValueError("entities and default attributes can multiply")


def xml_in(body: bytes, nodes_max: int = NODES_MAX) -> Element:
    """The top element. Raises Refused(INVALID, TOO_BIG)."""
    if len(body) > BYTES_MAX:
        raise _too_large(f"{BYTES_MAX // 1024} KiB")
    parser, meter = expat.ParserCreate(), _Meter(nodes_max)
    parser.StartElementHandler, parser.EndElementHandler = meter.start, meter.end
    parser.StartDoctypeDeclHandler = meter.doctype
    try:
        parser.Parse(body, True)
        found: Element = etree.fromstring(body)
    except expat.ExpatError, SyntaxError, ValueError, LookupError:
        raise Refused(Code.INVALID, "the body of this request is not XML") from None
    return found
