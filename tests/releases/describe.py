"""Prints the interfaces of the installed version that need no cluster, one on each line.

The Python of a release or of this tree runs this file. A compatible change only adds lines.
"""

import ast
import contextlib
import importlib
import inspect
import io
import pkgutil
import re
import sys
import tomllib
from pathlib import Path
from unittest import mock

import msgspec
import starlette.routing
import typer
from fastapi.routing import APIRoute

from cloudverge_cli import main
from cloudverge_protocol import errors, messages

TREE = Path(main.__file__).parents[2]
PROJECT = tomllib.loads((TREE / "pyproject.toml").read_text())["project"]


def modules():
    for path in TREE.glob("*/cloudverge_*/**/*.py"):
        name = ".".join(path.relative_to(TREE).with_suffix("").parts[1:]).removesuffix(".__init__")
        # Only the system's Python can import these.
        if not name.startswith(("cloudverge_cli.nautilus.", "cloudverge_cli.desktop.")):
            yield importlib.import_module(name)


def moved_modules():
    """Released names without a file. Only an import shows whether they work."""
    for path in Path(__file__).parent.glob("data/*.txt"):
        for name in re.findall(r"^module (\S+)$", path.read_text(), re.MULTILINE):
            with contextlib.suppress(ModuleNotFoundError):
                importlib.import_module(name)
                yield f"module {name}"


def programs():
    yield from (f"extra {name}" for name in PROJECT["optional-dependencies"])
    for name, target in PROJECT["scripts"].items():
        yield f"command {name}"
        sys.argv, said = [name, "--help"], io.StringIO()
        with (
            contextlib.redirect_stdout(said),
            contextlib.redirect_stderr(io.StringIO()),
            contextlib.suppress(SystemExit),
        ):
            pkgutil.resolve_name(target)()
        for column in re.findall(r"^  (-\S+(?: \S+)*)", said.getvalue(), re.MULTILINE):
            yield from (f"flag {name} {flag}" for flag in re.findall(r"(?:^|, )(-[\w-]+)", column))
    verbs = main.installed_verbs()
    for name, verb in verbs.items():
        yield from commands(
            f"cv {name}", typer.main.get_command(main.build_app({name: verb}, verb)).commands[name]
        )


def commands(name, command):
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    options = [each for each in command.params if each not in arguments]
    required = "".join(f" {each.opts[0]}" for each in options if each.required)
    for count in range(sum(each.required for each in arguments), len(arguments) + 1):
        yield f"command {name}{required}{' ARGUMENT' * count}"
    yield from (f"flag {name} {flag}" for each in options for flag in (*each.opts, *each.secondary_opts))
    for word, below in getattr(command, "commands", {}).items():
        yield from commands(f"{name} {word}", below)


def mount_options(parse):
    """The words in the parser's source that it accepts."""
    nodes = ast.walk(ast.parse(inspect.getsource(inspect.getmodule(parse))))
    words = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    for word in filter(re.compile(r"[\w-]+").fullmatch, words):
        for tried, shown in ((word, word), (f"{word}=strict", f"{word}=")):
            with contextlib.suppress(errors.Refused):
                parse([tried])
                yield f"mount-option {shown}"
                break


def frames():
    yield from (f"error {code.name} {code.value}" for code in errors.Code)
    for kind, request in messages.REQUESTS.items():
        yield f"frame {kind.name} {kind.value} {request.__name__} {messages.REPLIES[kind].__name__}"


def structs(module):
    """Fields are positional, so each list of fields that can be decoded is a line."""
    for kind in vars(module).values():
        if inspect.isclass(kind) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__:
            fields = msgspec.structs.fields(kind)
            for count in range(sum(each.required for each in fields), len(fields) + 1):
                names = " ".join(each.encode_name for each in fields[:count])
                yield f"struct {kind.__struct_config__.tag or kind.__name__}({names})"


def web_routes(make_app):
    """The web server publishes no OpenAPI document."""

    def watched(kind):
        return mock.patch.object(kind, "__init__", autospec=True, side_effect=kind.__init__)

    with watched(APIRoute) as routes, watched(starlette.routing.Mount) as mounts:
        make_app(**{name: mock.MagicMock() for name in inspect.signature(make_app).parameters})
    for route, *_ in (call.args for call in routes.call_args_list + mounts.call_args_list):
        for method in getattr(route, "methods", ["ANY"]):
            yield f"web-route {method} {re.sub(r'{.*?}', '{}', route.path)}"


def lines():
    yield from programs()
    yield from frames()
    yield from moved_modules()
    for module in modules():
        yield f"module {module.__name__}"
        if module.__name__.startswith("cloudverge_protocol"):
            yield from structs(module)
        if hasattr(module, "parse_options"):
            yield from mount_options(module.parse_options)
        if module.__name__ == "cloudverge_web.app":
            yield from web_routes(module.make_app)


if __name__ == "__main__":
    print("\n".join(sorted(set(lines()))))
