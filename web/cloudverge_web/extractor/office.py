"""The text of the files of Microsoft Office, with notes, headers and charts, but without tracked deletions."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import BinaryIO, Final
from zipfile import ZipFile

from cloudverge_protocol.searchwords import SEAM
from cloudverge_web.extractor.cellwords import spellings
from cloudverge_web.extractor.opendocument import open_document_text
from cloudverge_web.extractor.sheets import formats_of, is_from_1904
from cloudverge_web.extractor.zippedxml import events

ENDINGS: Final = ("docx", "docm", "xlsx", "xlsm", "pptx", "ppsx", "odt", "ods", "odp", "odg")
_TEMPLATES: Final = r"ppt/slide(Masters/slideMaster|Layouts/slideLayout)"
# The main text comes first, in case the rest is cut off.
_PARTS: Final = (
    r"word/document|xl/sharedStrings|ppt/slides/slide",
    r"word/(header|footer|footnotes|endnotes|comments)|ppt/notesSlides/notesSlide|xl/comments|\w+/comments/\w+",
    rf"xl/workbook|word/numbering|ppt/(commentAuthors|authors)|{_TEMPLATES}",
    r"\w+/(charts/chart|charts/chartEx|diagrams/data|drawings/drawing)",
    r"xl/(worksheets|chartsheets)/sheet",
)
_SKIPPED: Final = frozenset({"del", "moveFrom", "Fallback", "rPh"})  # ``Fallback`` repeats a text box
_HEADERS: Final = frozenset(page + end for page in ("odd", "even", "first") for end in ("Header", "Footer"))
_HEADER_CODES: Final = re.compile(r'&("[^"]*"|K[\w+-]{6}|\d+|.)')
_ESCAPE: Final = re.compile("_x(00[0-9A-F]{2})_")  # Excel writes control characters like this
_TEXTS: Final = frozenset({"t", "text", "author"})
_BREAKS: Final = _HEADERS | {
    "p", "br", "cr", "tab", "ptab", "noBreakHyphen", "sym", "footnoteReference", "endnoteReference", "si", "c", "v",
    "pt", "text", "author",
}  # fmt: skip
_OF_FORMULAS: Final = frozenset({"e", "sub", "sup", "num", "den"})
# The attribute that an element shows. ``textpath`` is a watermark, and ``lvlText`` a label such as "Article %1".
_SHOWN: Final = {
    "sheet": "name", "comment": "author", "cmAuthor": "name", "author": "name", "textpath": "string",
    "listEntry": "val", "lvlText": "val",
}  # fmt: skip


def office_text(file: BinaryIO) -> Iterator[str]:
    """The text in pieces. A word can have several, because each change of its style begins a new element."""
    with ZipFile(file) as archive:
        names = sorted(set(archive.namelist()), key=lambda name: (len(name), name))  # slide9, then slide10
        if "content.xml" in names:
            yield from open_document_text(archive)
            return
        parts = [name for part in _PARTS for name in names if re.fullmatch(rf"(?i)({part})\d*\.xml", name)]
        if not parts:
            raise ValueError("the archive has no document")
        reader = _Reader(archive)
        for name in parts:
            try:
                yield from reader.text(name)
            except Exception:
                if re.match(_PARTS[0], name):  # the main text counts without the other parts
                    raise
            yield " "
            if "sheets/" not in name:  # the further spellings of numbers must not displace the next sheet
                yield from reader.asides()
        yield from reader.asides()


class _Reader:
    """Reads the parts of one file."""

    def __init__(self, archive: ZipFile) -> None:
        self._asides: dict[str, None] = {}
        self._archive = archive
        self._formats, self._is_from_1904 = dict[int, str](), False
        with suppress(Exception):  # then the numbers are plain
            self._formats, self._is_from_1904 = formats_of(archive), is_from_1904(archive)
        self._kind, self._format = "n", ""  # of the present cell, or of the values of a chart
        self._is_raised = self._is_placeholder = self._is_pronunciation = False

    def asides(self) -> Iterator[str]:
        """The texts since the last call that would have disturbed the context of a match in their place."""
        yield from (f"{each} " for each in self._asides)
        self._asides.clear()

    def text(self, name: str) -> Iterator[str]:
        is_template, inside, content, needs_space = re.match(_TEMPLATES, name), "", "", False
        self._kind, self._format = "n", ""
        for kind, value, attributes in events(self._archive, name, _SKIPPED):
            if kind == "text" and inside not in _TEXTS:
                content += value  # a number can arrive in two pieces
                continue
            text = self._run(value) if kind == "text" else self._value(inside, content) if content else ""
            if kind != "text":
                inside, content = value if kind == "start" else "", ""
                text += self._started(value, attributes) if kind == "start" else ""
                self._is_pronunciation = kind == "start" if value == "rt" else self._is_pronunciation
                if value in _BREAKS and (text or needs_space):
                    text += " "
            if is_template and self._is_placeholder:  # "Click to add a title" is on no slide
                text = ""
            needs_space = not text.endswith(" ") if text else needs_space
            yield text  # also an empty one, so that the caller can stop

    def _started(self, tag: str, attributes: Mapping[str, str]) -> str:
        match tag:
            case "c":
                self._kind = attributes.get("t", "n")
                style = attributes.get("s", "")
                self._format = self._formats.get(int(style) if style.isdecimal() else 0, "")
            case "strCache" | "strLit" | "multiLvlStrCache" | "strDim" | "txData" | "tx":
                self._kind = "str"
            case "numCache" | "numLit" | "numDim":
                self._kind, self._format = "n", ""
            case "r" | "fld" | "si" | "is" | "sp" | "graphicFrame":
                self._is_raised = False
                self._is_placeholder &= tag in ("r", "fld")
            case "ph":
                self._is_placeholder = True
            case "vertAlign":
                self._is_raised = attributes.get("val") != "baseline"
            case "rPr":
                self._is_raised = not attributes.get("baseline", "0").startswith("0")
        if shown := attributes.get(_SHOWN.get(tag, "")):
            self._asides[re.sub(r"%\d", " ", shown) if tag == "lvlText" else shown] = None
        return SEAM * (tag in _OF_FORMULAS)

    def _run(self, text: str) -> str:
        text = _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)
        if self._is_pronunciation:
            self._asides[text] = None
            return ""
        return f"{SEAM}{text}{SEAM}" if self._is_raised else text

    def _value(self, tag: str, content: str) -> str:
        if tag in _HEADERS:
            return _HEADER_CODES.sub(" ", content)
        if tag == "formatCode":
            self._format = content
        # The value of a cell of the kind s is only the number of its text.
        if tag not in ("v", "pt") or self._kind == "s" or content.isspace():
            return ""
        if self._kind != "n":
            return {"0": "FALSE", "1": "TRUE"}.get(content, content) if self._kind == "b" else content
        shown, *others = spellings(content, self._format, is_from_1904=self._is_from_1904)
        self._asides.update((each, None) for each in others if each != shown)
        return shown
