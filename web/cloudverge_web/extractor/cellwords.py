"""Spells a number of an xlsx file as Excel shows it, for the search. Pure.

The file has 1234.5 and the format ``#,##0.00 "EUR"``, and its user sees and types "1,234.50 EUR". Signs divide words,
so a comma or a point makes no difference, and neither does the order of day and month. Only the digits and the
letters must be right. Where they depend on the user's computer, there are several spellings.
"""

import locale
import re
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction
from functools import lru_cache
from typing import Final

from cloudverge_web.extractor.numberformats import SYSTEM_DATE, shown_number

LANGUAGES: Final = ("en", "de", "es", "fr")  # those of the page, for a format that names none
CODE_CHARS: Final = 255  # the limit of Excel
_SYMBOL: Final = re.compile(r'(?i)"[^"]*"|[\\_*].|\[[^\]]*\]|general|am/pm|a/p|e[-+]|y+|m+|d+|h+|s+|.')
_CONDITION: Final = re.compile(r"\[([<=>]+) *(-?[\d.]+)\]")
_UNIT: Final = re.compile(r"(?ai)([ymdhs])\1*|\[([hms])\2*\]")
_DIGITS: Final = ("0", "#", "?")
_SECONDS: Final = {"h": 3600, "m": 60, "s": 1}
_LONG_SYSTEM_DATE: Final = ("[$-f800]", "[$-x-sysdate]")  # Excel ignores the rest of such a format


@lru_cache(maxsize=4096)  # dates repeat in long tables
def spellings(value: str, code: str, *, is_from_1904: bool = False) -> Sequence[str]:
    """First the number in its format, then as other computers, the page and Excel's bar of formulas show it."""
    code = code[:CODE_CHARS]
    on_page = shown_number(value, code, is_from_1904=is_from_1904)
    try:
        number = Decimal(f"{float(value):.15g}")  # the precision of Excel
        symbols = _section(number, code)
        if not any(map(_UNIT.fullmatch, symbols)):
            return ["-" * (number < 0) + _amount(abs(number), symbols).lstrip("-"), on_page, f"{number:g}"]
        # Excel takes 1900 for a leap year.
        first = datetime(1904, 1, 1) if is_from_1904 else datetime(1899, 12, 30 + (number < 61))
        codes = [code, code.replace(SYSTEM_DATE, "dd.mm.yy")] if code.startswith(SYSTEM_DATE) else [code]
        if code.lower().startswith(_LONG_SYSTEM_DATE):
            codes = ["dddd d mmmm yyyy", "dddd dd mmmm yyyy"]
        languages = _languages(code) if re.search("(?i)mmm|ddd", codes[0]) else LANGUAGES[:1]
        shown = [_moment(number, _section(number, each), first, one) for each in codes for one in languages]
        return [*shown, on_page]
    except ValueError, ArithmeticError:
        return [on_page]


def _section(number: Decimal, code: str) -> tuple[str, ...]:
    """A format has sections for positive numbers, negative ones and zero, unless they have other conditions."""
    sections = _sections(code)
    for symbols, usual in zip(sections[:-1], (">" if len(sections) > 2 else ">=", "<"), strict=False):
        own = next(filter(None, map(_CONDITION.fullmatch, symbols)), None)
        relations, bound = (own[1], Decimal(own[2])) if own else (usual, Decimal(0))
        if ("<" if number < bound else ">" if number > bound else "=") in relations:
            return symbols
    return sections[-1]


@lru_cache(maxsize=256)
def _sections(code: str) -> list[tuple[str, ...]]:
    sections: list[list[str]] = [[]]
    for symbol in _SYMBOL.findall(code):
        if symbol == ";":
            sections.append([])
        else:
            sections[-1].append(symbol)
    return [tuple(each) for each in sections[:3] if code and "@" not in each] or [("General",)]


def _literal(symbol: str) -> str:
    if symbol.startswith("[$"):  # a currency, and then a language
        return symbol[2:-1].partition("-")[0]
    if symbol[0] in "_*":  # these only align
        return " "
    return "" if symbol[0] == "[" else symbol.removeprefix("\\").strip('"')


# --- amounts -------------------------------------------------------------------------------------------------


def _amount(number: Decimal, symbols: tuple[str, ...]) -> str:
    number *= 100 ** symbols.count("%")
    if (
        mark := next((at for at, each in enumerate(symbols) if each.lower() in ("e+", "e-")), None)
    ) is not None:
        step = max(1, sum(each in _DIGITS for each in _around_point(symbols[:mark])[0]))
        power = number.adjusted() // step * step if number else 0
        sign = "-" if power < 0 else symbols[mark][1].strip("-")
        exponent = _filled(str(abs(power)), symbols[mark + 1 :])
        return f"{_decimal(number.scaleb(-power), symbols[:mark])}E{sign}{exponent}"
    # Each symbol becomes one character, so that a slash in quotes makes no fraction.
    if parts := re.search(r"([0#?]+)/([1-9]\d*|[0#?]+)", "".join(each[0] for each in symbols)):
        before, exact = symbols[: parts.start()], Fraction(number)
        if parts[2][0] in _DIGITS:
            exact = exact.limit_denominator(10 ** len(parts[2]) - 1)
        below = exact.denominator if parts[2][0] in _DIGITS else int(parts[2])
        whole, above = divmod(round(exact * below), below)
        if not any(each in _DIGITS for each in before):
            whole, above = 0, whole * below + above
        fraction = f"{above}/{below}" if above else "" if whole else "0"
        return _filled(str(whole or ""), before) + fraction + "".join(map(_literal, symbols[parts.end() :]))
    if any(each in _DIGITS for each in symbols):
        return _decimal(number, symbols)
    return "".join(_general(number) if each.lower() == "general" else _literal(each) for each in symbols)


def _general(number: Decimal) -> str:
    """Excel shows eleven characters."""
    if number and not -9 <= number.adjusted() < 11:
        return re.sub(r"\.?0*E", "E", f"{float(number):.5E}")
    return f"{_rounded(number, max(0, 9 - max(0, number.adjusted()))).normalize():f}"


def _decimal(number: Decimal, symbols: tuple[str, ...]) -> str:
    shape = "".join(each[0] for each in symbols)
    number /= 1000 ** sum(map(len, re.findall(r"(?<=[0#?]),++(?![0#?])|(?<=\.),+", shape)))
    before, after = _around_point(tuple(each for each in symbols if each != ","))
    whole, _, decimals = f"{_rounded(number, sum(each in _DIGITS for each in after)):f}".partition(".")
    shown, left = _filled(whole.lstrip("0"), before), list(decimals.rstrip("0"))
    if re.search("[0#?],+[0#?]", shape):
        shown = re.sub(r"(?<=\d)(?=(?:\d{3})+(?!\d))", ",", shown)
    for symbol in after:
        shown += _literal(symbol) if symbol not in _DIGITS else left.pop(0) if left else symbol.strip("#?")
    return shown


def _around_point(symbols: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    point = symbols.index(".") if "." in symbols else len(symbols)
    return symbols[:point], symbols[point:]


def _rounded(number: Decimal, decimals: int) -> Decimal:
    return number.quantize(Decimal(1).scaleb(-decimals), ROUND_HALF_UP)


def _filled(digits: str, symbols: tuple[str, ...]) -> str:
    """Puts digits into the places of a format such as 000-0000, from the right. The first place takes all others."""
    places = [at for at, symbol in enumerate(symbols) if symbol in _DIGITS]
    shown = list(map(_literal, symbols))
    for at in reversed(places):
        digits, last = ("", digits) if at == places[0] else (digits[:-1], digits[-1:])
        shown[at] = last or symbols[at].strip("#?")
    return "".join(shown) + digits


# --- dates and times -----------------------------------------------------------------------------------------


def _moment(days: Decimal, symbols: tuple[str, ...], first: datetime, language: str) -> str:
    decimals = symbols.count("0")
    seconds = _rounded(abs(days) * 24 * 3600, decimals)
    moment, fraction = first + timedelta(seconds=int(seconds)), iter(f"{seconds:f}".partition(".")[2])
    has_half_days = any(each.lower() in ("am/pm", "a/p") for each in symbols)
    values = {
        "y": moment.year, "m": moment.month, "d": moment.day, "n": moment.minute, "s": moment.second,
        "h": (moment.hour % 12 or 12) if has_half_days else moment.hour,
    }  # fmt: skip
    units, shown = _units(symbols), ""
    for symbol in symbols:
        if symbol.lower() in ("am/pm", "a/p"):
            shown += symbol.split("/")[moment.hour >= 12]
        elif not _UNIT.fullmatch(symbol):
            shown += next(fraction) if symbol == "0" else _literal(symbol)
        elif (unit := next(units)) and symbol[0] == "[":  # a duration
            shown += f"{int(seconds) // _SECONDS[symbol[1].lower()]:0{len(symbol) - 2}}"
        elif unit == "y":
            shown += str(moment.year)[-4 if len(symbol) > 2 else -2 :]
        elif unit in "md" and len(symbol) > 2:
            name = _name(language, unit, len(symbol) > 3, moment.month if unit == "m" else moment.weekday())
            shown += name[0] if symbol.lower() == "mmmmm" else name
        else:
            shown += f"{values[unit]:0{min(2, len(symbol))}}"
    return shown


def _units(symbols: tuple[str, ...]) -> Iterator[str]:
    """A letter for each unit. An m means minutes after hours or before seconds, and becomes an n there."""
    letters = "".join(each.strip("[")[0].lower() for each in symbols if _UNIT.fullmatch(each))
    return iter(re.sub("(?<=h)m|m(?=s)", "n", letters))


def _languages(code: str) -> tuple[str, ...]:
    """A format names its language as in [$-407] or [$-de-DE]."""
    if named := re.search(r"(?i)\[\$[^-\]]*-(?:([0-9a-f]{3,8})\]|([a-z]{2,3})-)", code):
        found = named[2] or locale.windows_locale.get(int(named[1], 16) & 0xFFFF, "").partition("_")[0]
        return (found,) if found else LANGUAGES
    return LANGUAGES


@lru_cache(maxsize=1024)
def _name(language: str, unit: str, is_whole: bool, number: int) -> str:
    import babel  # it costs memory, and few documents need it

    try:
        names = babel.Locale.parse(language)
    except babel.UnknownLocaleError:
        names = babel.Locale("en")
    width = "wide" if is_whole else "abbreviated"
    return str((names.months if unit == "m" else names.days)["format"][width][number])
