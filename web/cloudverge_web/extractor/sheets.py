"""The first cells of each sheet of an xlsx or ods file, as texts. Empty rows and columns are left out."""

import posixpath
from collections.abc import Iterator, Mapping
from itertools import islice, product
from typing import BinaryIO, Final, NamedTuple
from zipfile import ZipFile

from cloudverge_web.extractor.numberformats import BUILT_IN, shown_number
from cloudverge_web.extractor.zippedxml import events

SHEETS_MAX: Final = 50
ROWS_MAX: Final = 1000
CELLS_MAX: Final = 10_000  # of all sheets
CELL_CHARS: Final = 500
_ODS_CELLS: Final = ("table-cell", "covered-table-cell")
_ODS_SKIPPED: Final = ("tracked-changes", "annotation", "frame", "custom-shape", "shapes", "dde-links")
_ODS_SPACES: Final = {"p": "\n", "line-break": "\n", "s": " ", "tab": " "}


class Cell(NamedTuple):
    """One that is not empty."""

    sheet: str
    row: int
    column: int
    text: str


def sheets_of(file: BinaryIO) -> tuple[dict[str, list[list[str]]], bool]:
    """Rows of equal length by the name of their sheet, and whether some are left out."""
    with ZipFile(file) as archive:
        found = _ods_cells(archive) if "content.xml" in archive.namelist() else _Workbook(archive).cells()
        cells = list(islice(found, CELLS_MAX + 1))
    sheets: dict[str, dict[int, dict[int, str]]] = {}
    for cell in cells:
        text = cell.text[:CELL_CHARS] + "…" * (len(cell.text) > CELL_CHARS)
        sheets.setdefault(cell.sheet, {}).setdefault(cell.row, {})[cell.column] = text
    tables, left = {}, CELLS_MAX
    for name, rows in islice(sheets.items(), SHEETS_MAX):
        columns = sorted({column for row in rows.values() for column in row})
        if kept := list(rows.values())[: min(ROWS_MAX, left // len(columns))]:
            tables[name] = [[row.get(column, "") for column in columns] for row in kept]
            left -= len(kept) * len(columns)
    return tables, len(cells) > CELLS_MAX or sum(map(len, tables.values())) < sum(map(len, sheets.values()))


def _ods_cells(archive: ZipFile) -> Iterator[Cell]:
    """The file has each value as it was shown. Equal neighbours are stored once."""
    sheet, text, style, hidden_styles, rows, columns = "", "", "", set(), range(0), range(0)
    of_row: list[tuple[int, str]] = []
    for kind, value, attributes in events(archive, "content.xml", _ODS_SKIPPED):
        match kind, value:
            case "text", _:
                text += value
            case "start", "style":
                style = attributes.get("name", "")
            case "start", "table-properties" if attributes.get("display") == "false":
                hidden_styles.add(style)
            case "start", "table":
                sheet = "" if attributes.get("style-name") in hidden_styles else attributes["name"]
            case "start", "table-row":
                rows, columns, of_row = _after(rows, attributes.get("number-rows-repeated")), range(0), []
            case "start", _ if value in _ODS_CELLS:
                columns, text = _after(columns, attributes.get("number-columns-repeated")), ""
            case "start", _:
                text += _ODS_SPACES.get(value, "")
            case "end", "table-cell" if sheet and text.strip():
                of_row += product(columns[:CELLS_MAX], [text.strip()])
            case "end", "table-row" if of_row:
                yield from (Cell(sheet, row, *cell) for row in rows for cell in of_row)


def _after(last: range, repeated: str | None) -> range:
    return range(last.stop, last.stop + int(repeated or 1))


def formats_of(archive: ZipFile) -> dict[int, str]:
    """The number formats of an xlsx file, by the number of a cell's style."""
    own = {int(each["numFmtId"]): each["formatCode"] for each in _all(archive, "styles.xml", "numFmt")}
    formats, styles = BUILT_IN | own, _all(archive, "styles.xml", "xf")
    return dict(enumerate(formats.get(int(each.get("numFmtId", 0)), "") for each in styles))


def is_from_1904(archive: ZipFile) -> bool:
    """Whether an xlsx file counts its days as old Macs did."""
    return any(each.get("date1904") in ("1", "true") for each in _all(archive, "workbook.xml", "workbookPr"))


def _all(archive: ZipFile, part: str, tag: str) -> list[Mapping[str, str]]:
    if f"xl/{part}" not in archive.namelist():
        return []
    found = events(archive, f"xl/{part}", ("cellStyleXfs", "dxfs", "extLst"))
    return [attributes for kind, value, attributes in found if (kind, value) == ("start", tag)]


class _Workbook:
    """An xlsx file. Its cells refer to texts and number formats in other parts."""

    def __init__(self, archive: ZipFile) -> None:
        self._archive = archive
        self._texts, self._further_texts = list[str](), self._shared_texts()
        self._formats, self._is_from_1904 = formats_of(archive), is_from_1904(archive)

    def cells(self) -> Iterator[Cell]:
        relations = _all(self._archive, "_rels/workbook.xml.rels", "Relationship")
        parts = {each["Id"]: each["Target"] for each in relations}
        for sheet in _all(self._archive, "workbook.xml", "sheet"):
            if sheet.get("state", "visible") == "visible":
                yield from self._cells_of(sheet["name"], posixpath.join("/xl", parts[sheet["id"]])[1:])

    def _cells_of(self, sheet: str, part: str) -> Iterator[Cell]:
        row, column, inside = 0, 0, ""
        cell: Mapping[str, str] = {}
        contents: dict[str, str] = {}
        for kind, value, attributes in events(self._archive, part, ("rPh",)):
            if kind == "text":
                contents[inside] = contents.get(inside, "") + value
                continue
            inside = value if kind == "start" else ""
            if inside == "row":
                row, column = row + 1, 0
            elif inside == "c":
                cell, contents = attributes, {}
                column = _column_of(cell.get("r", "")) or column + 1
            elif value == "c" and (text := self._shown(cell, contents).replace("_x000D_", "").strip()):
                yield Cell(sheet, row, column, text)

    def _shown(self, cell: Mapping[str, str], contents: Mapping[str, str]) -> str:
        kind, value = cell.get("t", "n"), contents.get("v") or contents.get("t", "")
        if not value:  # scripts save formulas without their results
            return f"={contents['f']}" if "f" in contents and kind == "n" else ""
        if kind == "s":
            self._texts += islice(self._further_texts, max(0, int(value) + 1 - len(self._texts)))
            return self._texts[int(value)]
        if kind == "n":
            code = self._formats.get(int(cell.get("s", 0)), "")
            return shown_number(value, code, is_from_1904=self._is_from_1904)
        return {"0": "FALSE", "1": "TRUE"}.get(value, value) if kind == "b" else value

    def _shared_texts(self) -> Iterator[str]:
        text, is_text = "", False
        for kind, value, _ in events(self._archive, "xl/sharedStrings.xml", ("rPh",)):
            if kind == "text":
                text += value if is_text else ""
            elif (kind, value) == ("end", "si"):
                yield text
                text = ""
            else:
                is_text = (kind, value) == ("start", "t")


def _column_of(reference: str) -> int:
    """28 for AB7."""
    letters = reference.rstrip("0123456789")[:3]
    return sum((ord(letter) - ord("A") + 1) * 26**place for place, letter in enumerate(reversed(letters)))
