"""Translates the texts of windows and menus. ``catalogues.py`` writes ``texts.json`` from the page's catalogues."""

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

APPLICATION: Final = "org.cloudverge.Desktop"  # the name of the launcher and of its icon, too
TRANSLATIONS: Final[dict[str, dict[str, str]]] = json.loads(
    Path(__file__).with_name("texts.json").read_bytes()
)


def language_in(environment: Mapping[str, str]) -> str:
    """The code of the first wanted language that we have, chosen as GNU gettext does."""
    locale = next(filter(None, map(environment.get, ("LC_ALL", "LC_MESSAGES", "LANG"))), "C")
    wanted = [] if locale in ("C", "POSIX") else (environment.get("LANGUAGE") or locale).split(":")
    codes = (re.split("[_.@]", each)[0] for each in wanted)
    return next((code for code in codes if code == "en" or code in TRANSLATIONS), "en")


def _(text: str, /, **values: object) -> str:
    """The translation, with values for placeholders such as ``%(name)s``."""
    return TRANSLATIONS.get(language_in(os.environ), {}).get(text, text) % values


def N_(text: str, /) -> str:
    """Mark a constant, which ``_`` translates later."""
    return text


def readable(text: str) -> str:
    """One line that GTK accepts: a name can contain control characters, and bytes that are not UTF-8."""
    return "".join(each if each.isprintable() or each in "\u00a0\u202f" else "\ufffd" for each in text)


PURPOSE: Final = N_("Your files on all your devices")
