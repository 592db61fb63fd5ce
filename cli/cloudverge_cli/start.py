"""The text of ``cv`` alone: three examples and the daily commands. It must fit a terminal of 80 by 24."""

import re
import textwrap
from collections.abc import Mapping
from typing import Final

from cloudverge_cli.catalog import Verb

WIDTH: Final = 80
EXAMPLES: Final = {
    "cv login files.example.org": "sign in to your server",
    "cvmount ~/cloud": "mount your files as a folder",
    "cv grant ~/cloud/photos --to bob": "share a folder",
}
DAILY: Final = ("status", "sync", "web", "search", "pin", "history", "restore", "trash", "grant", "link")


def start_text(verbs: Mapping[str, Verb]) -> str:
    """It names only these verbs, each with the first clause of its own help."""
    examples = {line: text for line, text in EXAMPLES.items() if _is_installed(line, verbs)}
    daily = {name: re.split(r"[.,](?: |$)", verbs[name].summary())[0] for name in DAILY if name in verbs}
    installer = " (cv install-helper adds it)" if "install-helper" in verbs else ""
    parts = (
        "Usage: cv [OPTIONS] COMMAND [ARGS]...",
        _section("To begin", examples),
        _section("Daily commands", daily),
        f"cv --help lists all commands, and cv COMMAND --help explains one.\nThe manual: man cv{installer}",
    )
    return "\n\n".join(filter(None, parts))


def _is_installed(line: str, verbs: Mapping[str, Verb]) -> bool:
    program, word, *_ = line.split()
    return program != "cv" or word in verbs


def _section(heading: str, rows: Mapping[str, str]) -> str:
    if not rows:
        return ""
    width = max(map(len, rows))
    lines = (
        textwrap.fill(f"  {term:{width}}  {text}", WIDTH, subsequent_indent=" " * (width + 4))
        for term, text in rows.items()
    )
    return "\n".join((f"{heading}:", *lines))
