"""Shows a number of an xlsx file. Its format says whether it is a date, a time, a percentage or an amount. Pure."""

import re
from datetime import date, timedelta
from decimal import ROUND_HALF_UP, Decimal
from typing import Final

SYSTEM_DATE: Final = "m/d/yyyy"  # each computer shows it in the way of its country
# Files do not spell out the formats with these numbers.
BUILT_IN: Final = {
    **dict.fromkeys((3, 5, 6, 37, 38, 41, 42), "#,##0"),
    **dict.fromkeys((4, 7, 8, 39, 40, 43, 44), "#,##0.00"),
    **dict.fromkeys((14, *range(27, 32), 36, 57, 58), SYSTEM_DATE),
    **dict.fromkeys((20, 32), "h:mm"),
    **dict.fromkeys((21, 33), "h:mm:ss"),
    1: "0", 2: "0.00", 9: "0%", 10: "0.00%", 11: "0.00E+00", 12: "# ?/?", 13: "# ??/??", 15: "d-mmm-yy", 16: "d-mmm",
    17: "mmm-yy", 18: "h:mm AM/PM", 19: "h:mm:ss AM/PM", 22: f"{SYSTEM_DATE} h:mm", 45: "mm:ss", 46: "[h]:mm:ss",
    47: "mm:ss.0", 48: "##0.0E+0",
}  # fmt: skip
_LITERALS: Final = re.compile(r'"[^"]*"|[\\_*].|\[(?![hms]+\])[^\]]*\]')
_CURRENCY: Final = re.compile(r"(?<=\[\$)[^-\]]+|(?<![\[_])[A-Z]{0,2}[$€£¥₹]")
_AMOUNT: Final = re.compile(
    r"[-+( $€£¥₹]*(?=\.?[#0])(?P<whole>(?:[#0,]*[#0])?)(?:\.(?P<decimals>[#0]+))? ?%?[-) $€£¥₹]*"
)
_MOMENT: Final = re.compile(r"(?:am/pm|a/p|上午/下午|a{3}|(?<=s)\.0+|[-ymdhs\[\]/.,:()tgebz\s年月日])+")
_DAY_S: Final = 24 * 3600


def shown_number(value: str, code: str, *, is_from_1904: bool = False) -> str:
    """Dates are in ISO 8601, and numbers have a decimal point and no separators, whatever the format says.

    A format is applied only if all its symbols are understood. Otherwise the result is the plain number.
    """
    sections = _LITERALS.sub("", code.lower()).replace("?", "#").split(";")
    symbols = (
        sections[1] if value.startswith("-") and "".join(sections[1:2]) not in ("", "@") else sections[0]
    )
    try:
        number = Decimal(f"{float(value):.15g}")  # the precision of Excel
        if re.search(r"\[[<=>]", code):  # a condition may choose another section
            return f"{number:g}"
        if _MOMENT.fullmatch(symbols) and re.search("[ymdhs]", symbols):
            return _moment(number, symbols, date(1904, 1, 1) if is_from_1904 else date(1899, 12, 30))
        if not (digits := _AMOUNT.fullmatch(symbols)):
            return f"{number:g}"
        unit = "%" if "%" in symbols else f" {found[0]}" if (found := _CURRENCY.search(code)) else ""
        step = Decimal(10) ** -len(digits["decimals"] or "")
        rounded = (number * 100 if unit == "%" else number).quantize(step, ROUND_HALF_UP)
        return f"{rounded:f}".zfill(digits["whole"].count("0")) + unit
    except ValueError, ArithmeticError:
        return value


def _moment(days: Decimal, symbols: str, first_day: date) -> str:
    has_time, seconds, before = bool(re.search("[hs]", symbols)), round(abs(days) * _DAY_S), "-" * (days < 0)
    if re.search("[yd]|mmm", symbols) or not has_time:
        whole_days, seconds = divmod(round(days * _DAY_S), _DAY_S)
        before = f"{first_day + timedelta(whole_days)} "
    elif "[" not in symbols:  # with brackets, it is a duration
        seconds %= _DAY_S
    clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}".removesuffix(":00")
    return before + clock if has_time else before.strip()
