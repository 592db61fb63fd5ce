"""Reads the simple properties of XMP, the XML in which editors keep what they know about a picture."""

from contextlib import suppress
from typing import Final
from xml.parsers import expat

XMP_BYTES_MAX: Final = 4 * 1024 * 1024
_RDF: Final = "http://www.w3.org/1999/02/22-rdf-syntax-ns#"
# Deeper properties describe something else, such as a picture that was pasted into this one.
_OF_PICTURE: Final = [f"{_RDF}RDF", f"{_RDF}Description"]


def xmp_properties(packet: bytes) -> dict[str, str]:
    """The values by their namespace and name, such as http://ns.adobe.com/xap/1.0/CreateDate.

    Many packets are followed by other bytes, so all that comes before the first error counts.
    """
    parts: dict[str, list[str]] = {}
    path: list[str] = []

    def start(tag: str, attributes: dict[str, str]) -> None:
        path.append(tag)
        if path[-2:] == _OF_PICTURE:
            parts.update({name: [value] for name, value in attributes.items()})

    def text(part: str) -> None:
        if path[-3:-1] == _OF_PICTURE:
            parts.setdefault(path[-1], []).append(part)

    parser = expat.ParserCreate(namespace_separator="")
    parser.StartElementHandler, parser.CharacterDataHandler = start, text
    parser.EndElementHandler = lambda _: path.pop()
    parser.StartDoctypeDeclHandler = _refuse_doctype
    with suppress(expat.ExpatError, ValueError, LookupError):
        parser.Parse(packet[:XMP_BYTES_MAX], True)
    return {name: "".join(value) for name, value in parts.items()}


def _refuse_doctype(*_: object) -> None:
    raise ValueError("XMP has no document type, whose entities could fill the memory")
