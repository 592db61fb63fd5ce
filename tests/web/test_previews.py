"""What the page shows of a file."""

import base64
import html
import io

import pytest
from PIL import Image

from cloudverge_web.pages.tables import CELLS_MAX, table_of
from cloudverge_web.textfiles import TEXT_BYTES
from tests.fixtures.needs import needs
from tests.web.browsing import picture

# 96 by 64 pixels of teal
HEIC = base64.b64decode(
    "AAAAHGZ0eXBoZWljAAAAAG1pZjFoZWljbWlhZgAAAVZtZXRhAAAAAAAAACFoZGxyAAAAAAAAAABwaWN0AAAAAAAAAAAAAAAAAAAA"
    "ACJpbG9jAAAAAERAAAEAAQAAAAABegABAAAAAAAAAB8AAAAjaWluZgAAAAAAAQAAABVpbmZlAgAAAAABAABodmMxAAAAAA5waXRt"
    "AAAAAAABAAAA1mlwcnAAAAC3aXBjbwAAAHhodmNDAQNwAAAAkAAAAAAAHvAA/P34+AAADwNgAAEAGEABDAH//wNwAAADAJAAAAMA"
    "AAMAHroCQGEAAQArQgEBA3AAAAMAkAAAAwAAAwAeoDCBBZbqSSmubgIaDAgAAAMAyAAAAwAIQGIAAQAHRAHBcrAiQAAAABNjb2xy"
    "bmNseAABAA0ABoAAAAAUaXNwZQAAAAAAAABgAAAAQAAAABBwaXhpAAAAAAMICAgAAAAXaXBtYQAAAAAAAAABAAEEgQIDBAAAACdt"
    "ZGF0AAAAGygBrxOA5qhw0//9XFFf6lav/T+utJ5vZEMkmA=="
)


@pytest.mark.parametrize(
    ("text", "encoding"),
    [("Grüße aus Köln; 5 €", "cp1252"), ("# Grüße", "utf-8-sig"), ("Hello", "utf-16-le")],
)
def test_text_is_read_in_its_encoding(ann, text, encoding):
    ann.upload("a.txt", text.encode(encoding))
    assert text in html.unescape(ann.get(f"{ann.home}/a.txt").text)


def test_a_text_that_is_cut_inside_a_letter_is_still_utf8(ann):
    ann.upload("a.txt", ("x" + "ü" * TEXT_BYTES).encode())
    assert "x" + "ü" * (TEXT_BYTES // 2 - 1) + "<" in ann.get(f"{ann.home}/a.txt").text


@pytest.mark.parametrize(
    ("name", "data"), [("a.heic", HEIC), ("a.tiff", picture("TIFF")), ("a.pdf", picture("PDF"))], ids="htp"
)
@needs("bwrap")
def test_heic_tiff_and_pdf_have_thumbnails(ann, name, data):
    ann.upload(name, data)
    made = Image.open(io.BytesIO(ann.get(f"/thumb/{ann.space}/{name}").content)).convert("RGB")
    assert made.getpixel((9, 9)) == pytest.approx((0, 128, 128), abs=12)
    assert 'class="preview"' in ann.get(f"{ann.home}/{name}").text


def test_the_page_says_when_there_is_no_preview(ann):
    ann.upload("letter.docx", bytes(9))
    assert 'id="no-preview">' in ann.get(f"{ann.home}/letter.docx").text


def test_markdown_shows_the_pictures_beside_it(ann):
    ann.upload("notes/a.md", "# Title\n![sea](img/sea%201.png)".encode("utf-8-sig"))
    page = ann.get(f"{ann.home}/notes/a.md").text
    assert "<h1>Title</h1>" in page
    assert f'src="/raw/{ann.space}/notes/img/sea%201.png"' in page


def test_tasks_and_cells_are_formatted_and_their_text_stays_text(ann):
    ann.upload("a.md", b"- [x] ~~old~~ <b>")
    ann.upload("a.csv", b"name,sum\n<b>,2")
    assert 'type="checkbox"> <s>old</s> &lt;b&gt;' in ann.get(f"{ann.home}/a.md").text
    assert "<td>&lt;b&gt;</td><td>2</td>" in ann.get(f"{ann.home}/a.csv").text


@pytest.mark.parametrize(
    "text", ['a,"1,5"\nb,"2,5"', "a;1,5\r\nb;2,5\r\n", "a\t1,5\rb\t2,5", "sep=|\na|1,5\nb|2,5"]
)
def test_a_table_is_read_with_its_delimiter(text):
    assert table_of(text, is_whole=True) == ([["a", "1,5"], ["b", "2,5"]], False)


def test_a_table_is_bounded_and_one_with_broken_quotes_stays_text():
    rows, is_cut = table_of("," * 999 + "\na" * 999, is_whole=True)
    assert (sum(map(len, rows)), is_cut) == (CELLS_MAX, True)
    assert table_of('a,"b\nc,d', is_whole=True) == ([], False)
