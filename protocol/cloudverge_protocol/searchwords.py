"""Which files the search in contents reads, and what counts as a word in them and in a query. Pure.

Words are folded, so case and accents do not matter. Chinese, Japanese, Thai and their neighbours have no spaces between
words, and Korean attaches particles. In these scripts, each pair of characters is a word.

A text does not always tell where a word ends: "insur-" and "Baden-" can both end a line, and "m²" looks like "Smith²".
The index has both readings, the whole and its parts. A query has only one, so it also fits rows of earlier releases.
"""

import re
import unicodedata
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cloudverge_protocol.typed import folded

DOCUMENTS: Final = frozenset({
    "pdf", "docx", "docm", "xlsx", "xlsm", "pptx", "ppsx", "odt", "ods", "odp", "odg",
    "md", "markdown", "txt", "text", "rst", "csv", "tsv",
})  # fmt: skip
PHOTOS: Final = frozenset({"jpg", "jpeg", "png", "webp", "gif", "bmp", "tif", "tiff", "heic", "heif", "avif"})
VIDEOS: Final = frozenset(
    {"mp4", "m4v", "mov", "3gp", "mkv", "webm", "avi", "mpg", "mpeg", "m2ts", "ogv", "wmv", "flv"}
)
DOCUMENT_BYTES_MAX: Final = 64 * 1024 * 1024
# With the number of its space before each word, this stays below PostgreSQL's 1 MiB for a tsvector.
WORDS_MAX: Final = 20_000
WORDS_BYTES_MAX: Final = 512 * 1024
WORD_CHARS: Final = 48  # the rest of a longer word is ignored
PREFIX_CHARS_MIN: Final = 3  # a shorter beginning matches most of the index
WAITING_COUNTED: Final = 1_000  # a search counts at most so many unread files of a space
BEFORE_CHARS: Final = 50
CONTEXT_CHARS: Final = 180
SEAM: Final = "\u200b"  # a space without width; readers of documents put it around raised and lowered text

_UNSPACED: Final = (
    "\u0e01-\u0eff\u1000-\u109f\u1780-\u17ff"  # Thai, Lao, Burmese, Khmer
    "\u3005\u3041-\u30fa\u30fc\u3400-\u9fff\uac00-\ud7a3\U00020000-\U000323af"
)
_MARKS: Final = "\u0300-\u036f\u0900-\u0963\u0966-\u0dff"  # accents, and the vowel signs of Indic scripts
# Soft hyphens, invisible joiners, and the optional vowels of Hebrew and Arabic.
_IGNORED: Final = dict.fromkeys((0xAD, *range(0x200B, 0x200E), *range(0x5B0, 0x5BE), *range(0x64B, 0x653)))
_IGNORED_IN_TEXTS: Final = dict.fromkeys(_IGNORED.keys() - {ord(SEAM)})
_LINE_HYPHEN: Final = "\xad"  # stands for a hyphen and the end of its line, after ``_joined``
# Raised and lowered characters, fractions, and signs such as ™, № and ①. Folding makes letters and digits of them.
_SIGNS: Final = (
    "ª²³¹º¼-¾\u02b0-\u02b8\u02e0-\u02e4\u1d2c-\u1d6a\u1d9b-\u1dbf\u2070-\u209c\u20a8\u2100-\u2189"
    "\u2460-\u24ff\u2776-\u2793\u3200-\u33ff\U0001f100-\U0001f16c"
)
# Other codes for characters of the scripts without spaces. Many PDFs have the radical ⼈ for the word 人.
_VARIANTS: Final = "\u0e33\u0eb3\u1100-\u11ff\u2e80-\u2fdf\u3099\u309a\uf900-\ufaff\uff66-\uff9f"
_RUN: Final = rf"([{_UNSPACED}]+)|(?:[^\W_{_UNSPACED}]|[{_MARKS}])+"
_UNFOLDED_RUN: Final = rf"([{_UNSPACED}]+)|(?:[^\W_{_UNSPACED}]|[{_MARKS}{_SIGNS}{SEAM}{_LINE_HYPHEN}])+"
_DOUBTFUL: Final = f"[{_SIGNS}{SEAM}{_LINE_HYPHEN}]"
_PIECE: Final = f"[{_SIGNS}]+|[^{_SIGNS}{SEAM}]+"


class Term(NamedTuple):
    """A word of a query. ``is_prefix``: it also matches the words that begin with it."""

    word: str
    is_prefix: bool


def ending_of(name: bytes) -> str:
    """The ending of a document, photo or video, such as pdf. Empty for other files, hidden ones and Office's locks."""
    _, dot, last = name.rpartition(b".")
    ending = last.lower().decode("latin-1") if dot and not name.startswith((b".", b"~$")) else ""
    return ending if ending in DOCUMENTS or ending in PHOTOS or ending in VIDEOS else ""


def indexed_words(text: str) -> str:
    """The different words of a text, with spaces between them. Of too many, the first ones are kept."""
    words: dict[str, None] = {}
    for stretch in dict.fromkeys(_joined(text).split()):
        for reading in dict.fromkeys(stretch[begin:end] for begin, end in _readings(stretch)):
            words.update(dict.fromkeys(_words(reading)))
        if len(words) >= WORDS_MAX:
            break
    return bounded_words(" ".join(words), WORDS_BYTES_MAX)


def bounded_words(words: str, most_bytes: int) -> str:
    """As many whole words as the limits allow, from a list that may come from anybody."""
    encoded = f"{words} "[:WORDS_BYTES_MAX].encode(errors="ignore")
    fitting = encoded[: min(most_bytes, WORDS_BYTES_MAX)].rpartition(b" ")[0]
    return " ".join(word[:WORD_CHARS] for word in fitting.decode().replace("\0", "").split()[:WORDS_MAX])


def terms_of(query: str) -> list[Term]:
    """A document matches if it has all of these. The last word may be unfinished."""
    runs, terms = list(_runs(query)), list[Term]()
    for run in runs:
        if not run[1]:
            terms.append(Term(run[0][:WORD_CHARS], run is runs[-1] and len(run[0]) >= PREFIX_CHARS_MIN))
        else:
            terms += [Term(pair, False) for pair in _pairs(run[1])[:-1]] or [Term(run[1], True)]
    return list(dict.fromkeys(terms))


def context_of(text: str, query: str) -> list[str]:
    """The text around a query's longest word, such as ["…the ", "Boiler", " is new"]: every second part matches."""
    text = re.sub(f".?[{_VARIANTS}]+", lambda found: unicodedata.normalize("NFKC", found[0]), text)
    text, terms = " ".join(_joined(text).split()), terms_of(query)
    longest = sorted(terms, key=lambda term: -len(term.word))[:1]
    if (first := next(_matches(text, longest), None)) is None:
        return []
    start = 0
    if first[0] > BEFORE_CHARS:
        start = text.find(" ", first[0] - BEFORE_CHARS, first[0]) + 1 or first[0] - BEFORE_CHARS
    shown = (
        "…" * (start > 0) + text[start : start + CONTEXT_CHARS] + "…" * (len(text) > start + CONTEXT_CHARS)
    )
    parts, done = list[str](), 0
    for begin, end in sorted(_matches(shown, terms)):
        if parts and begin <= done:  # pairs of characters overlap, and so do readings
            parts[-1] += shown[done:end]
        else:
            parts += [shown[done:begin], shown[begin:end]]
        done = max(done, end)
    return [part.replace(_LINE_HYPHEN, "-").replace(SEAM, "") for part in (*parts, shown[done:])]


def _matches(text: str, terms: Sequence[Term]) -> Iterator[tuple[int, int]]:
    """The places of these terms in a text that is not folded, word by word."""
    whole, prefixes = {term.word for term in terms}, tuple(term.word for term in terms if term.is_prefix)
    others = set[str]()  # most words of a long text repeat, and folding them again would take seconds
    for run in re.finditer(_UNFOLDED_RUN, text):
        if run[1]:
            for at, pair in enumerate(_pairs(run[1]), run.start()):
                if pair in whole or pair.startswith(prefixes):
                    yield at, at + (len(pair) if pair in whole else 1)
        elif (stretch := run[0]) not in others:
            found = [
                (run.start() + begin, run.start() + end)
                for begin, end in _readings(stretch)
                if any(word in whole or word.startswith(prefixes) for word in _words(stretch[begin:end]))
            ]
            yield from found
            if not found:
                others.add(stretch)


def _joined(text: str) -> str:
    """A line can end within a word: after a hyphen, and anywhere in a script without spaces."""
    text = re.sub(r"\xad(?=\r?\n)", "-", text).translate(_IGNORED_IN_TEXTS)
    text = re.sub(rf"(?<=[{_UNSPACED}])(?:\r?\n|{SEAM}+)(?=[{_UNSPACED}])", "", text)
    return re.sub(rf"[-\u2010](?<=[\w{_MARKS}].) ?\r?\n[ \t]*(?=[^\W_{_UNSPACED}])", _LINE_HYPHEN, text)


def _readings(stretch: str) -> Iterator[tuple[int, int]]:
    """The places of a text without spaces, of its part on each line, and of their pieces between signs and seams."""
    yield 0, len(stretch)
    if re.search(_DOUBTFUL, stretch):
        lines = [line.span() for line in re.finditer(f"[^{_LINE_HYPHEN}]+", stretch)]
        yield from lines
        for line in dict.fromkeys([(0, len(stretch)), *lines]):
            yield from (piece.span() for piece in re.compile(_PIECE).finditer(stretch, *line))


def _words(text: str) -> Iterator[str]:
    for run in _runs(text):
        yield from _pairs(run[1]) if run[1] else [run[0][:WORD_CHARS]]


def _runs(text: str) -> Iterator[re.Match[str]]:
    """Folded words, and as group 1 the stretches of scripts without spaces."""
    return re.finditer(_RUN, folded(text.translate(_IGNORED)))


def _pairs(run: str) -> list[str]:
    """Each character with the next one, and the last one alone. So each character begins a word."""
    return [run[at : at + 2] for at in range(len(run))]
