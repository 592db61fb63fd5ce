"""Texts are read in their encodings, and the editor gives back the bytes that it got."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_protocol.errors import Refused
from cloudverge_web.extractor.documents import text_of
from cloudverge_web.extractor.plaintext import BOM, ENCODINGS, encoding_of, text_in
from cloudverge_web.textfiles import editable, format_of

UNICODE = ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
SENTENCES = [
    ("Grüße aus Köln; 5 €", "cp1252"),
    ("São Paulo, Nîmes", "cp1252"),
    ("Diamètre Ø20, épaisseur", "cp1252"),
    ("Vi mødes på lørdag og spiser æbleskiver hos Søren.", "cp1252"),
    ("Proszę przesłać fakturę do końca miesiąca.", "cp1250"),
    ("Dziękuję za książkę i wiadomość", "iso8859_2"),
    ("Příliš žluťoučký kůň", "cp1250"),
    ("Hűtőgép és fűtés", "cp1250"),
    ("Toplantı yarın öğleden sonra başlayacak.", "cp1254"),
    ("Rytoj ryte susitiksime biure, ačiū už žinutę.", "cp1257"),
    ("Καλημέρα, η συνάντηση είναι αύριο το πρωί.", "cp1253"),
    ("Привет! Это отчёт о работе за прошлый месяц.", "cp1251"),
    ("Привет! Это отчёт о работе за прошлый месяц.", "koi8_r"),
    ("שלום, הפגישה תתקיים מחר בבוקר.", "cp1255"),
    ("مرحبا، الاجتماع غدا في الصباح.", "cp1256"),
    ("พรุ่งนี้เช้าเราจะประชุมกันที่สำนักงาน", "cp874"),
    ("これは日本語のテキストです。明日は会議があります。", "shift_jis"),
    ("これは日本語のテキストです。明日は会議があります。", "euc_jp"),
    ("明天上午我们在办公室开会，请准时参加。", "gb18030"),
    ("明天上午我們在辦公室開會，請準時參加。", "big5"),
    ("내일 오전에 사무실에서 회의가 있습니다.", "cp949"),
    *((f"{mark}Grüße aus Köln", encoding) for encoding in UNICODE for mark in ("", BOM)),
]


@pytest.mark.parametrize(("text", "encoding"), SENTENCES)
def test_one_sentence_is_read_and_saved_in_its_encoding(text, encoding):
    data = f"{text}\r\n".encode(encoding)
    edited, found = editable(data, encoding_of(data))
    assert edited == text.removeprefix(BOM) + "\n"
    assert format_of(found.key).encode(edited + "1") == data + "1".encode(encoding)


@pytest.mark.parametrize(
    "data", [b"", b"plain", b"1+1 a+AGE-b", b'<?xml version="1.0" encoding="UTF-16"?><a/>']
)
def test_ascii_can_get_any_letter(data):
    assert editable(data, encoding_of(data))[1].encoding == "utf-8"


@pytest.mark.parametrize(("text", "encoding"), [each for each in SENTENCES if "utf" not in each[1]])
def test_many_rows_of_ascii_before_a_sentence_do_not_change_its_reading(text, encoding):
    data = b"00874;2026-03-01;12,50\r\n" * 900 + text.encode(encoding)
    assert text_in(data, encoding_of(data)).endswith(text)


def test_the_encoding_that_an_xml_file_declares_counts():
    text = '<?xml version="1.0" encoding="windows-1252"?>\n<a>\n<b>così è</b>\n</a>\n'
    assert encoding_of(text.encode("cp1252")) == "cp1252"


def test_a_letter_behind_much_ascii_decides():
    data = b"word " * 50_000 + "Grüße aus Köln".encode("cp1252")
    assert text_in(data, encoding_of(data)).endswith("Grüße aus Köln")


@pytest.mark.parametrize(
    "data",
    [
        "Grüße aus Köln".encode() + b"\xff.",
        "Grüße".encode()[:-2],
        b"\xef\xbb\xbfa\xfc",
        "Grüße".encode("utf-16") + b"\0",
    ],
)
def test_a_text_with_damaged_bytes_is_not_edited(data):
    with pytest.raises(Refused, match="do not fit its encoding"):
        editable(data, encoding_of(data))


@pytest.mark.parametrize("sentence", ["Grüße aus Köln. ", "Привет! Это отчёт. ", "明日は会議があります。"])
@pytest.mark.parametrize("stray", [b"\xd0", "Müller".encode("cp1252")])
def test_a_stray_byte_spoils_no_other_letter_of_utf_8(sentence, stray):
    data = sentence.encode() * 500 + stray + b"\n" + sentence.encode()
    assert text_in(data, encoding_of(data)).count(sentence) == 501


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
@pytest.mark.parametrize("text", ["Grüße aus Köln", "Grüße aus Köln!", "Hallo Welt!"])
def test_a_log_that_a_power_cut_has_ended_with_zeroes_is_searched(text, encoding):
    assert text_of(io.BytesIO(text.encode(encoding) + bytes(4096)), "log") == text


@pytest.mark.parametrize(
    ("text", "encoding"),
    [("id,状态\n" + "1,未通过\n" * 100, "gb18030"), ("解析名稱時發生暫時性錯誤", "big5")],
)
def test_a_text_that_resembles_utf_8_by_chance_is_read_in_its_own_encoding(text, encoding):
    data = text.encode(encoding)
    assert text_in(data, encoding_of(data)) == text


@given(st.sampled_from(SENTENCES), st.binary(max_size=3), st.integers(0, 40))
def test_whatever_the_editor_opens_it_saves_unchanged(sample, stray, at):
    text, encoding = sample
    data = text.encode(encoding)[:at] + stray + text.encode(encoding)[at:]
    try:
        edited, found = editable(data, encoding_of(data))
    except Refused:
        return
    assert found.encoding in ENCODINGS
    assert found.encode(edited) == data
