"""The text of a document. Of a very long one, only the beginning is read."""

import codecs
import re
import time
from collections.abc import Iterator
from typing import BinaryIO, Final

from cloudverge_protocol.typed import encoding_of
from cloudverge_web.extractor.encodings import legacy_encoding
from cloudverge_web.extractor.office import ENDINGS, office_text
from cloudverge_web.extractor.pdftext import pdf_text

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
    encoding = encoding_of(data)
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(data, final=len(data) < 4 * CHARS_MAX)
    except UnicodeError:
        text = data.decode(legacy_encoding(data) if encoding == "utf-8-sig" else encoding, "replace")
    if text.rstrip("\0").count("\0") > 1 + len(text) // 1000:
        raise ValueError("the file is not a text")
    yield re.sub(r"\x1b\[[\d;]*m", "", text)  # the colours in the saved output of a terminal
