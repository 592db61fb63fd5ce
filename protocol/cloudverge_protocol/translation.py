"""Marks texts for translation, and looks them up in the language of the current task. No I/O.

That language is English, except while a page or a mail is made. So commands can use the same sentences.
Errors are always raised in English, because programs and logs get them too; a page shows them with ``translated``.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from gettext import NullTranslations
from typing import Final, NamedTuple

PLACEHOLDER: Final = re.compile(r"%\((\w+)\)s")


class Language(NamedTuple):
    """``patterns``: those English texts with placeholders that ``translated`` recognises."""

    code: str
    catalogue: NullTranslations
    patterns: Sequence[str] = ()
    script_texts: str = "{}"  # JSON
    decimal_mark: str = "."
    group_mark: str = ","


ENGLISH: Final = Language("en", NullTranslations())
_current: Final = ContextVar[Sequence[Language]]("language", default=(ENGLISH,))


def current_language() -> Language:
    """The language of this task."""
    return _current.get()[0]


@contextmanager
def using(language: Language) -> Iterator[None]:
    """Texts within this block are in that language."""
    token = _current.set(held := [language])
    try:
        yield
    finally:
        # Tasks can outlive the block, such as those of a space that a request has opened.
        held[0] = ENGLISH
        _current.reset(token)


def filled(text: str, values: Mapping[str, object]) -> str:
    """Unlike the operator %, this never fails, and leaves other percent signs alone."""
    return PLACEHOLDER.sub(lambda found: str(values.get(found[1], found[0])), text) if values else text


def _(text: str, /, **values: object) -> str:
    """The translation, with values for placeholders such as ``%(name)s``."""
    # gettext answers an empty text with the header of the catalogue.
    return text and filled(current_language().catalogue.gettext(text), values)


def pgettext(context: str, text: str, /, **values: object) -> str:
    """The same for an English text with several meanings."""
    return filled(current_language().catalogue.pgettext(context, text), values)


def ngettext(one: str, many: str, count: int, /, **values: object) -> str:
    """The form for this count, whose placeholder is ``%(num)s``."""
    return filled(current_language().catalogue.ngettext(one, many, count), {"num": count} | values)


def grouped(count: int) -> str:
    """Such as "1,234"."""
    return f"{count:,}".replace(",", current_language().group_mark)


def N_(text: str, /, **values: object) -> str:
    """Mark a text that stays English for now, such as a constant. ``translated`` translates it later."""
    return filled(text, values)


def translated(message: str) -> str:
    """The translation of a finished English message, such as an error of another server; else the message."""
    if (found := _(message)) != message:
        return found
    for pattern in current_language().patterns:
        if (values := _values_in(message, pattern)) is not None:
            return _(pattern, **values)
    return message


def _values_in(message: str, pattern: str) -> dict[str, str] | None:
    # Messages contain users' text, on which a regular expression could backtrack for a long time.
    start, *rest = PLACEHOLDER.split(pattern)
    if not message.startswith(start) or not (message := message.removeprefix(start)).endswith(rest[-1]):
        return None
    values, message = {}, message.removesuffix(rest[-1])
    for name, after in zip(rest[:-2:2], rest[1:-2:2], strict=True):
        if not after or after not in message:
            return None
        values[name], message = message.split(after, 1)
    return values | {rest[-2]: message}
