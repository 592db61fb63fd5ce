"""The text of a PDF file as its reader sees it, with the values of forms and with notes.

A PDF places glyphs, not words. TeX draws the "ü" of "Müller" as "¨" and "u" at one place, and the mark of a footnote
is only a smaller digit behind its word. So the places and sizes of some characters decide what the words are.
"""

import ctypes
import math
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import pairwise
from typing import BinaryIO, Final

import pypdfium2
import pypdfium2.raw as pdfium

from cloudverge_protocol.searchwords import SEAM

_ACCENTS: Final = {
    "`": "\u0300", "´": "\u0301", "ˆ": "\u0302", "^": "\u0302", "˜": "\u0303", "~": "\u0303", "¯": "\u0304",
    "ˉ": "\u0304", "˘": "\u0306", "˙": "\u0307", "¨": "\u0308", "˚": "\u030a", "˝": "\u030b", "ˇ": "\u030c",
    "¸": "\u0327", "˛": "\u0328",
}  # fmt: skip
_ACCENT: Final = re.compile(f"[{re.escape(''.join(_ACCENTS))}]")
# TeX's bitmap fonts do not name their glyphs, so its codes for ligatures arrive as control characters.
_LIGATURES: Final = {"\x1b": "ff", "\x1c": "fi", "\x1d": "fl", "\x1e": "ffi", "\x1f": "ffl"}
_LIGATURE: Final = re.compile(r"[\x1b-\x1f](?:(?=[a-z])|(?<=[A-Za-z].))")
_LINE_HYPHEN: Final = re.compile("[\x02\ufffe]")  # PDFium's marks for a hyphen and the end of its line
_NARROW: Final = 0.15  # of the height of a line; a space between words is wider
_UNSEEN: Final = pdfium.FPDF_ANNOT_FLAG_HIDDEN | pdfium.FPDF_ANNOT_FLAG_NOVIEW
_WITHOUT_TEXT: Final = (pdfium.FPDF_ANNOT_LINK, pdfium.FPDF_ANNOT_POPUP)
_CHOICES: Final = (pdfium.FPDF_FORMFIELD_COMBOBOX, pdfium.FPDF_FORMFIELD_LISTBOX)


def pdf_text(file: BinaryIO) -> Iterator[str]:
    """The text of each page, followed by what its fields and notes add."""
    with closing(pypdfium2.PdfDocument(file)) as document:
        document.init_forms()
        for number in range(len(document)):
            with closing(document[number]) as page:
                yield (printed := _printed(page))
                if not (notes := list(_annotations(page))):
                    continue
                # Only the drawing of a stamp has its words, and only that of a field has 1,200.00 for the value 1200.
                pdfium.FPDFPage_Flatten(page, pdfium.FLAT_NORMALDISPLAY)
            with closing(document[number]) as page:
                known = set(printed.splitlines())
                added = dict.fromkeys("\n".join((*notes, _printed(page))).splitlines())
                yield "".join(f"{line}\n" for line in added if line not in known)


def _printed(page: pypdfium2.PdfPage) -> str:
    with closing(page.get_textpage()) as glyphs:
        # The text of the whole page would be faster, but its positions are not those of the characters.
        codes = (pdfium.FPDFText_GetUnicode(glyphs.raw, at) for at in range(glyphs.count_chars()))
        chars = [chr(code) if 0 < code <= sys.maxunicode else " " for code in codes]
        text = "".join(chars)
        for at in _changes_of_size(glyphs, text):
            chars[at] = SEAM + chars[at]
        for accent in _ACCENT.finditer(text):
            _attach(glyphs, chars, accent.start(), _ACCENTS[accent[0]])
        for gap in re.finditer(r"(?<=\w)(?: |\r\n)(?=\w)", text):
            if _is_narrow(glyphs, *gap.span()):
                chars[gap.start() : gap.end()] = SEAM * len(gap[0])
    text = "".join(chars).encode("utf-16", "surrogatepass").decode("utf-16", "ignore")
    return _LINE_HYPHEN.sub("-\n", _LIGATURE.sub(lambda found: _LIGATURES[found[0]], text)) + "\n"


def _changes_of_size(glyphs: pypdfium2.PdfTextPage, text: str) -> Iterator[int]:
    """The places within words where raised or lowered text begins or ends."""
    matrix = pdfium.FS_MATRIX()

    def size(at: int) -> float:
        pdfium.FPDFText_GetMatrix(glyphs.raw, at, matrix)
        return round(float(pdfium.FPDFText_GetFontSize(glyphs.raw, at)) * math.hypot(matrix.c, matrix.d), 1)

    for word in re.finditer(r"\w{2,}", text):
        if size(word.start()) != size(word.end() - 1):
            sizes = pairwise(map(size, range(*word.span())))
            yield from (at for at, (last, this) in enumerate(sizes, word.start() + 1) if last != this)


def _is_narrow(glyphs: pypdfium2.PdfTextPage, begin: int, end: int) -> bool:
    """PDFium guesses a space between letters that are set wide, and a new line before the raised digit of m²."""
    if pdfium.FPDFText_IsGenerated(glyphs.raw, begin) != 1:
        return False
    _, bottom, right, top = glyphs.get_charbox(begin - 1, loose=True)
    left, foot, _, head = glyphs.get_charbox(end, loose=True)
    height = max(top - bottom, head - foot)
    return bool(abs(left - right) < _NARROW * height and bottom < head and foot < top)


def _attach(glyphs: pypdfium2.PdfTextPage, chars: list[str], at: int, mark: str) -> None:
    """Gives the accent at this place to the letter that it is drawn on. One that stands alone stays, as in "it´s"."""
    left, bottom, right, top = glyphs.get_charbox(at)
    for step in (1, -1):
        near = at + step
        while 0 <= near < len(chars) and pdfium.FPDFText_IsGenerated(glyphs.raw, near) == 1:
            near += step
        if not (0 <= near < len(chars) and chars[near][-1:].isalpha()):
            continue
        begin, foot, end, head = glyphs.get_charbox(near)
        if begin < (left + right) / 2 < end and max(bottom - head, foot - top) < (head - foot) / 2:
            chars[near] += mark
            for between in range(at, near, step):
                chars[between] = ""
            return


def _annotations(page: pypdfium2.PdfPage) -> Iterator[str]:
    """The text of each field and note, also if it is empty."""
    for number in range(pdfium.FPDFPage_GetAnnotCount(page)):
        annotation = pdfium.FPDFPage_GetAnnot(page, number)
        try:
            kind = pdfium.FPDFAnnot_GetSubtype(annotation)
            if kind in _WITHOUT_TEXT or pdfium.FPDFAnnot_GetFlags(annotation) & _UNSEEN:
                continue
            if kind == pdfium.FPDF_ANNOT_WIDGET:
                yield _value(page.formenv, annotation) if page.formenv else ""
            else:
                for key in (b"T", b"Contents"):  # the first is the author
                    yield _string(pdfium.FPDFAnnot_GetStringValue, annotation, key)
        finally:
            pdfium.FPDFPage_CloseAnnot(annotation)


def _value(form: object, widget: object) -> str:
    kind = pdfium.FPDFAnnot_GetFormFieldType(form, widget)
    if kind in _CHOICES:  # the value of an option can be a code that nobody sees
        options = range(pdfium.FPDFAnnot_GetOptionCount(form, widget))
        chosen = [at for at in options if pdfium.FPDFAnnot_IsOptionSelected(form, widget, at)]
        if chosen:
            return " ".join(_string(pdfium.FPDFAnnot_GetOptionLabel, form, widget, at) for at in chosen)
    elif kind != pdfium.FPDF_FORMFIELD_TEXTFIELD or (
        pdfium.FPDFAnnot_GetFormFieldFlags(form, widget) & pdfium.FPDF_FORMFLAG_TEXT_PASSWORD
    ):
        return ""
    return _string(pdfium.FPDFAnnot_GetFormFieldValue, form, widget)


def _string(get: Callable[..., int], *arguments: object) -> str:
    """Without a buffer, such a function of PDFium tells how many bytes it needs."""
    size = get(*arguments, None, 0)
    buffer = (pdfium.FPDF_WCHAR * (size // 2))()
    get(*arguments, buffer, ctypes.sizeof(buffer))
    return bytes(buffer).decode("utf-16-le", "ignore").rstrip("\0")
