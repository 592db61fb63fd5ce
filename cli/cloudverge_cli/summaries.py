"""Reads the first line of a verb's help from its source file, without importing it.

The list of commands must be fast, and must work where the libraries of a verb are missing.
"""

import ast
import importlib.util
import re
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath

# A function up to the end of its docstring, or an assignment up to an empty line. Only the last line of a signature
# is not indented, so the match cannot run on into the next function.
_BEGINNING: Final = re.compile(r'\ndef .*(?:(?:\n .*)*\n\).*)?:\n +"""(?s:.*?)"""|\n\w+ = (?s:.*?)\n\n')


def summary_of(module: str, name: str) -> str:
    """That of a function or a group in this module; "" if the source cannot be read."""
    source = _source_of(module)
    return _first_line(source, name) if source else ""


def _source_of(module: str) -> str | None:
    """The text of a module. Only the top package is looked up, and it is not imported."""
    top, *below = module.split(".")
    spec = importlib.util.find_spec(top)
    for folder in (spec.submodule_search_locations or []) if spec else []:
        path = Path(folder, *below)
        for candidate in (path.with_suffix(".py"), path / "__init__.py"):
            if strictpath.is_file(candidate):
                return candidate.read_text(encoding="utf-8")
    return None


def _beginning_of(name: str, source: str) -> str:
    """The definition of ``name`` up to an empty line, or to the end of a docstring. All of the source if in doubt.

    Parsing the whole files of all verbs would be most of the time of ``cv --help``, and of Tab in zsh and fish.
    """
    starts = [at for start in (f"\ndef {name}(", f"\n{name} = ") if (at := source.find(start)) >= 0]
    found = _BEGINNING.match(source, min(starts)) if starts else None
    return found[0] if found else source


def _first_line(source: str, name: str) -> str:
    try:
        tree = ast.parse(_beginning_of(name, source))
    except SyntaxError:
        tree = ast.parse(source)
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == name:
            return (ast.get_docstring(node) or "").partition("\n")[0]
        if isinstance(node, ast.Assign) and _targets(node) == [name] and isinstance(node.value, ast.Call):
            return _help_in(node.value).partition("\n")[0]
    return ""


def _targets(node: ast.Assign) -> list[str]:
    return [target.id for target in node.targets if isinstance(target, ast.Name)]


def _help_in(call: ast.Call) -> str:
    """The constant argument ``help`` of a call."""
    for keyword in call.keywords:
        if keyword.arg == "help" and isinstance(keyword.value, ast.Constant):
            return str(keyword.value.value)
    return ""
