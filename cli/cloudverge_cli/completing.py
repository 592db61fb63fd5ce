"""Answers Tab for the name of a verb, as in ``cv st<Tab>``, without typer.

typer would first build a parser for every verb, and load rich to print their help. This module takes the same names
and help from the catalog, and prints them as typer's scripts for the shells expect. typer completes everything else:
options, the commands of a group, words with quotes, and help that rich would change.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from cloudverge_cli.catalog import Verb

COMPLETE_VARIABLE: Final = "_CV_COMPLETE"
_FIRST_WORD: Final = r"[\w./~-]+ +(\w[\w-]*)?"
_NOT_PLAIN: Final = r"[^ -~]|[\[\\]|:\S*:|^ | $"  # rich reads [bold] as markup, and :name: as an emoji
_ZSH_ESCAPES: Final = str.maketrans({'"': '""', "'": "''", "$": "\\$", "`": "\\`", ":": "\\\\:"})


def complete_verb(environment: Mapping[str, str], verbs: Callable[[], dict[str, Verb]]) -> int | None:
    """Print the offers; returns the exit code. None: typer has to answer, and nothing was printed."""
    shell = environment[COMPLETE_VARIABLE]
    if (start := _start_of_verb(shell, environment)) is None:
        return None
    found = [verb for name, verb in verbs().items() if name.startswith(start)]
    if shell == "complete_bash":
        print("\n".join(verb.name for verb in found))
        return 0
    if shell == "complete_fish" and environment.get("_TYPER_COMPLETE_FISH_ACTION") != "get-args":
        return int(not found) if environment.get("_TYPER_COMPLETE_FISH_ACTION") == "is-args" else None
    offers = [(verb.name, verb.summary()) for verb in found]
    if any(re.search(_NOT_PLAIN, summary) for _, summary in offers):
        return None
    print(_for_zsh(offers) if shell == "complete_zsh" else _for_fish(offers))
    return 0


def _start_of_verb(shell: str, environment: Mapping[str, str]) -> str | None:
    """The letters that the user has typed; None unless the line has only the program and this plain word."""
    if shell == "complete_bash" and environment.get("COMP_CWORD") == "1":
        typed = environment.get("COMP_WORDS", "").replace("\n", " ")  # the script puts each word on a line
    elif shell in ("complete_zsh", "complete_fish"):
        typed = environment.get("_TYPER_COMPLETE_ARGS", "")
    else:
        return None
    found = re.fullmatch(_FIRST_WORD, typed)
    return (found[1] or "") if found else None


def _for_zsh(offers: list[tuple[str, str]]) -> str:
    lines = (":".join(f'"{text.translate(_ZSH_ESCAPES)}"' for text in offer if text) for offer in offers)
    return "_arguments '*: :((" + "\n".join(lines) + "))'" if offers else "_files"


def _for_fish(offers: list[tuple[str, str]]) -> str:
    return "\n".join("\t".join(filter(None, offer)) for offer in offers)
