"""The words of documents and of queries."""

from itertools import islice, product

import pytest
from hypothesis import given, strategies

from cloudverge_protocol.searchwords import (
    SEAM,
    WORDS_MAX,
    bounded_words,
    context_of,
    ending_of,
    indexed_words,
    terms_of,
)


def matches(text, query):
    words = indexed_words(text).split()
    return all(
        any(word.startswith(term.word) if term.is_prefix else word == term.word for word in words)
        for term in terms_of(query)
    )


@pytest.mark.parametrize(
    ("text", "query", "marked"),
    [
        ("The Boiler is new.", "new boil", ["Boiler", "new"]),
        ("La chaudière", "CHAUDIERE", ["chaudière"]),
        ("Mu\u0308ller, Straße", "strasse müller", ["Mu\u0308ller", "Straße"]),
        ("a \ufb01ne Heiz\xadkessel", "fine heizkessel", ["\ufb01ne", "Heizkessel"]),
        ("房东负责锅\n炉维修", "锅炉维", ["锅炉维"]),
        ("房东负责锅炉", "炉", ["炉"]),
        ("보일러를 수리", "보일러", ["보일러"]),
        ("यह किताब है", "किताब", ["किताब"]),
        ("invoice_2025-17", "2025-17", ["2025", "17"]),
        ("Acme™ boiler", "acme boiler", ["Acme", "boiler"]),
        ("Acme™ boiler", "Acme™ boiler", ["Acme™", "boiler"]),
        ("Smith² wrote of 80 m²", "smith m2", ["Smith", "m²"]),
        ("№17 has 5½ rooms", "17 5 rooms", ["17", "5", "rooms"]),
        (f"Smith{SEAM}2 on CO{SEAM}2", "smith co2", ["Smith", "CO2"]),
        ("in Baden-\r\nWürttemberg", "württemberg in", ["in", "Württemberg"]),
        ("in Baden-\nWürttemberg", "Baden-Württemberg", ["Baden", "Württemberg"]),
        ("an insur\u2010\n  ance¹ pays", "insurance pays", ["insur-ance", "pays"]),
        ("Heiz\xad\nkessel", "heizkessel", ["Heiz-kessel"]),
        ("\u2f08口", "人口", ["人口"]),
        ("ﾎﾞｲﾗｰ", "ボイラー", ["ボイラー"]),
    ],
)
def test_a_query_matches_regardless_of_case_accents_and_script(text, query, marked):
    assert matches(text, query)
    assert context_of(text, query)[1::2] == marked


@pytest.mark.parametrize("query", ["oiler", "bo", "boil new", "boiler old", "炉锅"])
def test_all_words_must_match_and_only_the_last_may_be_unfinished(query):
    assert not matches("new boiler 锅炉", query)


@given(strategies.text(max_size=40) | strategies.text(f"ab1²™-\n \xad{SEAM}锅\u0301", max_size=12))
def test_each_text_is_found_by_itself_and_its_terms_need_no_quoting(text):
    assert matches(text, text)
    assert not set("".join(term.word for term in terms_of(text))) & set("'\\ \0:")


def test_the_context_is_a_short_part_of_a_long_text():
    before, word, after = context_of("rent " * 500 + "boiler" + " roof" * 500, "boiler")
    assert (before[:5], word, after[-1]) == ("…rent", "boiler", "…")
    assert len(before + after) < 200


def test_lists_of_words_are_cut_between_words():
    assert len(indexed_words(" ".join(map(str, range(2 * WORDS_MAX)))).split()) == WORDS_MAX
    assert bounded_words("a\0b  锅炉 cd", 9) == "ab"


@pytest.mark.parametrize(("letters", "length"), [("абвг", 12), ("कखगघङ", 8)])
def test_the_limit_on_words_is_the_same_in_other_scripts(letters, length):
    text = " ".join(map("".join, islice(product(letters, repeat=length), WORDS_MAX)))
    assert indexed_words(text) == text


def test_a_query_still_fits_the_words_that_earlier_releases_have_stored():
    assert [term.word for term in terms_of(f"Acme™ m² Heiz{SEAM}kessel")] == ["acmetm", "m2", "heizkessel"]


def test_hidden_files_and_locks_are_not_indexed():
    names = b"a.PDF", b"\xff.jpg", b"._a.jpg", b"~$a.docx", b"pdf", b"a.exe"
    assert [ending_of(name) for name in names] == ["pdf", "jpg", "", "", "", ""]
