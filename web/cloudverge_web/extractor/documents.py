"""The text of a document. Of a very long one, only the beginning is read."""

import re
import time
from collections.abc import Iterator
from typing import BinaryIO, Final

from cloudverge_web.extractor.office import ENDINGS, office_text
from cloudverge_web.extractor.pdftext import pdf_text
from cloudverge_web.extractor.plaintext import encoding_of, text_in

CHARS_MAX: Final = 1024 * 1024
ENOUGH_S: Final = (
    12.0  # of CPU time; then the text so far counts, before the process is ended for taking too long
)


def text_of(file: BinaryIO, ending: str) -> str:
    """Raises any exception if the file is damaged or encrypted."""
    read = pdf_text if ending == "pdf" else office_text if ending in ENDINGS else _plain_text
    pieces, length, until_s = [], 0, time.process_time() + ENOUGH_S
    for piece in read(file):
        if piece:
            pieces.append(piece)
            length += len(piece)
        if length >= CHARS_MAX or time.process_time() > until_s:
            break
    return "".join(pieces)[:CHARS_MAX]


def _plain_text(file: BinaryIO) -> Iterator[str]:
    data = file.read(4 * CHARS_MAX)
    if data.endswith(bytes(16)):  # as a log does after a power cut
        data = data.rstrip(b"\0")
        if b"\0" in data:  # the text is in UTF-16, whose last letter can end with a zero
            data += bytes(len(data) % 2)
    if not (encoding := encoding_of(data)):
        raise ValueError("the file is not a text")
    # Remove the colours in the saved output of a terminal.
    yield re.sub(r"\x1b\[[\d;]*m", "", text_in(data, encoding))
