"""How a person is named to other people. Pure.

Anybody can choose any display name. So the user name stands beside it, and a display name that could pass for another
user's name is left out.
"""

import unicodedata
from collections.abc import Container
from typing import Final

# These print as blanks but are no white space, so a row of them could push the user name out of sight.
_BLANKS: Final = frozenset("\u115f\u1160\u2800\u3164\uffa0\U0001d159")


def may_show(display_name: str, known_users: Container[str] = ()) -> bool:
    """False for a name with brackets, with blank characters, or with a user name that the reader knows."""
    return (
        bool(display_name)
        and _BLANKS.isdisjoint(display_name)
        and "Ps" not in map(unicodedata.category, display_name)
        and not any(word in known_users for word in _visible(display_name).split())
    )


def person(user: str, display_name: str, known_users: Container[str] = ()) -> str:
    """A text such as "Ann Miller (ann)", or the user name alone."""
    return (
        f"{display_name} ({user})" if display_name != user and may_show(display_name, known_users) else user
    )


def _visible(text: str) -> str:
    return "".join(each for each in text if unicodedata.category(each) != "Cf")
