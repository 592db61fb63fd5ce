"""Reads the beginning of a CSV file as a table. No I/O."""

import csv
import io
import re
from collections import Counter
from itertools import islice
from typing import Final

ROWS_MAX: Final = 1000
CELLS_MAX: Final = 10_000
SAMPLE_ROWS: Final = 30
DELIMITERS: Final = "\t;,|"  # the earlier one wins a tie: "1,5;2,5" has decimal commas
_NAMED: Final = re.compile(r"sep=([\t;,|])\r?\n")  # Excel's first line


def table_of(text: str, *, is_whole: bool) -> tuple[list[list[str]], bool]:
    """Rows of equal length, and whether some are left out. No rows if the text is no table."""
    if named := _NAMED.match(text):
        text = text[named.end() :]
    # csv.Sniffer can take minutes for a text of this size.
    delimiter = named[1] if named else max(DELIMITERS, key=lambda each: _fit(text, each))
    rows = _rows(text, delimiter, ROWS_MAX + 1, is_strict=is_whole)
    width = max(map(len, rows), default=1)
    kept = (rows if is_whole else rows[:-1])[: min(ROWS_MAX, CELLS_MAX // width)]
    return [row + [""] * (width - len(row)) for row in kept], len(kept) < len(rows)


def _rows(text: str, delimiter: str, most: int, *, is_strict: bool = False) -> list[list[str]]:
    reader = csv.reader(
        io.StringIO(text, newline=""), delimiter=delimiter, skipinitialspace=True, strict=is_strict
    )
    try:
        return list(islice(filter(None, reader), most))
    except csv.Error:
        return []


def _fit(text: str, delimiter: str) -> int:
    """How many of the first rows get the same number of columns."""
    widths = Counter(len(row) for row in _rows(text[:32_768], delimiter, SAMPLE_ROWS) if len(row) > 1)
    return max(widths.values(), default=0)
