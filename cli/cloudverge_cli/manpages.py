"""Writes manual pages in troff. Pure."""

import re
from dataclasses import replace
from typing import Final

from cloudverge_cli.commandtree import Rows, Topic

_ITEM: Final = re.compile(r"^  (\S.*?)(?:  +(.*))?$((?:\n   +.*)*)", re.MULTILINE)


def troff(program: Topic, section: int, appendices: dict[str, Rows] | None = None) -> str:
    """The page of a program and all its commands. Each appendix becomes a section at the end."""
    lines = [
        f'.TH "{program.name.upper()}" {section} "" CloudVerge',
        ".SH NAME",
        f"{_plain(program.name)} \\- {_plain(program.summary.rstrip('.'))}",
        *(".SH SYNOPSIS", _plain(program.usage), ".SH DESCRIPTION", *_body(program)),
    ]
    for command in program.descendants():
        lines += [f'.SH "{command.name.upper()}"', f".B {_plain(command.usage)}", *_body(command)]
    for heading, rows in (appendices or {}).items():
        lines += [f'.SH "{heading.upper()}"', *_list(rows)]
    return "\n".join(lines) + "\n"


def _body(topic: Topic) -> list[str]:
    lines = []
    for paragraph in filter(str.strip, topic.text.split("\n\n")):
        lines += [".PP", _plain(paragraph)]
    for heading, rows in topic.lists.items():
        lines += [f'.SS "{heading}"', *_list(rows)]
    return lines


def _list(rows: Rows) -> list[str]:
    return [line for term, meaning in rows for line in (".TP", f".B {_plain(term)}", _plain(meaning)) if line]


def _plain(text: str) -> str:
    """One line, with the special characters of troff escaped."""
    escaped = " ".join(text.split()).replace("\\", "\\e").replace("-", "\\-").replace('"', "\\(dq")
    return f"\\&{escaped}" if escaped.startswith((".", "'")) else escaped


def manual_page(name: str, section: int, texts: dict[str, str]) -> str:
    """The page of a program of which only the output of ``--help`` is known: first its own, then its commands'."""
    program, *commands = (_from_help(command, text) for command, text in texts.items())
    return troff(replace(program, name=name, below=tuple(commands)), section)


def _from_help(name: str, text: str) -> Topic:
    """typer and argparse print the usage, paragraphs, and lists below headings that end with a colon."""
    usage, *blocks = text.split("\n\n")
    paragraphs, lists = [], {}
    for block in blocks:
        heading, _, items = block.partition("\n")
        if heading.endswith(":") and not heading.startswith(" "):
            lists[heading[:-1].capitalize()] = [
                (term, own + more) for term, own, more in _ITEM.findall(items)
            ]
        else:
            paragraphs.append(block)
    return Topic(name, usage.partition(": ")[2], "\n\n".join(paragraphs), lists)
