"""The text of an OpenDocument file, with notes, headers, charts and form fields, but without tracked deletions."""

import io
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final
from zipfile import ZipFile

from cloudverge_protocol.searchwords import SEAM
from cloudverge_web.extractor.zippedxml import events

_SKIPPED: Final = frozenset({"tracked-changes", "note-citation", "binary-data", "page-number"})
_BREAKS: Final = frozenset({"s", "tab", "line-break", "creator", "date", "title", "desc"})
_TEXTS: Final = frozenset({"p", "h", "header-decl", "footer-decl", "date-time-decl", "mi", "mn", "mtext"})
_ASIDES: Final = frozenset({"annotation", "ruby-text"})  # they can be attached in the middle of a word
# The attribute that an element shows.
_SHOWN: Final = {
    **dict.fromkeys(("text", "textarea", "formatted-text", "combobox", "date", "time"), "current-value"),
    **dict.fromkeys(("button", "checkbox", "radio", "fixed-text", "frame", "option"), "label"),
}
_PLACEHOLDERS: Final = frozenset({"title", "subtitle", "outline", "notes"})


def open_document_text(archive: ZipFile) -> Iterator[str]:
    """The text in pieces. Each chart and formula is a document in a folder of its own."""
    names, reader = archive.namelist(), _Reader()
    embedded = sorted({name for name in names if re.fullmatch(r".+/content\.xml", name)})
    # The styles come first, because they say which text is raised. Their own text comes after the main one.
    of_pages = io.StringIO()
    try:
        for piece in reader.text(archive, "styles.xml"):
            of_pages.write(piece)
            yield ""
    except Exception:  # the styles are missing or damaged, and may have left elements open
        reader = _Reader()
    yield from reader.text(archive, "content.xml")
    yield of_pages.getvalue()
    for name in embedded:
        with suppress(Exception):  # the main text counts without a damaged formula
            yield from _Reader().text(archive, name)


class _Reader:
    """Reads the parts of one document."""

    def __init__(self) -> None:
        self._style, self._raised_styles = "", set[str]()
        self._raised_spans = list[bool]()  # for each open span
        self._open = dict.fromkeys(("texts", "asides", "spreadsheet", "master-page"), 0)
        self._is_placeholder = False

    def text(self, archive: ZipFile, name: str) -> Iterator[str]:
        asides = list[str]()
        for kind, value, attributes in events(archive, name, _SKIPPED):
            if kind == "text":
                text = value if self._open["texts"] else ""
            else:
                text = self._started(value, attributes) if kind == "start" else self._ended(value)
            if self._is_placeholder or (name == "styles.xml" and not self._open["master-page"]):
                text = ""
            if self._open["asides"] and text:
                asides.append(text)
            yield "" if self._open["asides"] else text  # also an empty one, so that the caller can stop
        yield from asides

    def _started(self, tag: str, attributes: Mapping[str, str]) -> str:
        self._count(tag, 1)
        if tag == "style":
            self._style = attributes.get("name", "")
        elif tag == "text-properties" and not attributes.get("text-position", "0").startswith("0"):
            self._raised_styles.add(self._style)
        elif tag == "span":
            self._raised_spans.append(attributes.get("style-name") in self._raised_styles)
            return SEAM * self._raised_spans[-1]
        elif tag == "frame" and self._open["master-page"]:
            self._is_placeholder = attributes.get("class") in _PLACEHOLDERS
        if shown := attributes.get(
            "name" if tag == "table" and self._open["spreadsheet"] else _SHOWN.get(tag, "")
        ):
            return f" {shown} "
        return " " * (tag in _BREAKS or tag in _TEXTS or tag in _ASIDES)

    def _ended(self, tag: str) -> str:
        self._count(tag, -1)
        if tag == "span":
            return SEAM * self._raised_spans.pop()
        if tag == "frame":
            self._is_placeholder = False
        return " " * (tag in _BREAKS or tag in _TEXTS)

    def _count(self, tag: str, step: int) -> None:
        if (kind := "texts" if tag in _TEXTS else "asides" if tag in _ASIDES else tag) in self._open:
            self._open[kind] += step
