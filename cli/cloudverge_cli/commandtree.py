"""Describes the installed programs, from the objects that parse their command lines.

The manual pages and docs/COMMANDS.md show these descriptions. The servers and the mount are looked up by name, because
a machine need not have their libraries. Programs and verbs whose libraries are missing are left out.
"""

import argparse
import inspect
import pkgutil
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from typer.core import TyperArgument, TyperGroup, TyperOption

from cloudverge_cli import exits
from cloudverge_cli.catalog import Verb
from cloudverge_cli.main import build_app
from cloudverge_cli.programs import command_app
from cloudverge_cli.running import Command, finished
from cloudverge_cli.tasks import by_task

type Rows = list[tuple[str, str]]  # terms and their meanings

OPTIONS: Final = "Options"
COMMANDS: Final = "Commands"
SETTINGS: Final = {
    "cloudverge-auth": "cloudverge_auth.settings:AuthSettings",
    "cloudverge-metaserver": "cloudverge_metaserver.settings:MetaSettings",
    "cloudverge-chunkserver": "cloudverge_chunkserver.settings:Settings",
    "cloudverge-web": "cloudverge_web.__main__:WebSettings",
}
ENVIRONMENT: Final = {
    "CLOUDVERGE_CHUNKSERVER_RESERVE_BYTES": "The bytes that storage servers leave free, instead of what cv up chooses.",
    "CLOUDVERGE_DATA_DIR": "The folder of this machine's cluster. Default: /var/lib/cloudverge for root, else in "
    "XDG_DATA_HOME. A sign-in has priority; --cluster DIR overrides both.",
    "CLOUDVERGE_DSN": "An external PostgreSQL database, for the first cv up or for cv restore-backup.",
    "CLOUDVERGE_DSN_FILE": "The default of --dsn-file, for auth and the metaserver.",
    "CLOUDVERGE_HOLD": "cv up sets it for a server that shall load, but start only when its standard input has a byte.",
    "CLOUDVERGE_LOG": "The log level of mounts and servers: debug, info, warning (the default) or error.",
    "CLOUDVERGE_PASSWORD": "The password for cvmount --server, if this device has not signed in there.",
    "CLOUDVERGE_WEB": "0 has the effect of cv up --no-web.",
    "CLOUDVERGE_SERVER": "For the Python API and fsspec: the URL of the auth server.",
    "CLOUDVERGE_TOKEN": "For the same: a machine token.",
    "CLOUDVERGE_TOKEN_FILE": "For the same: a file with a machine token.",
    "CLOUDVERGE_CA": "For the same: a file with the cluster's certificate authority.",
    "XDG_CONFIG_HOME": "Sign-ins are in its folder cloudverge/profiles. Default: ~/.config.",
    "XDG_STATE_HOME": "Unsent changes and the logs of mounts are in its folder cloudverge. Default: ~/.local/state.",
    "XDG_CACHE_HOME": "Cached file contents are in its folder cloudverge. Default: ~/.cache.",
    "XDG_DATA_HOME": "Holds a user's own cluster, manual pages and completions. Default: ~/.local/share.",
    "XDG_RUNTIME_DIR": "Holds the records by which cv finds the running mounts. Root uses /run/cloudverge instead.",
}


@dataclass(frozen=True)
class Topic:
    """A program or one of its commands, such as ``cv space create``."""

    name: str
    usage: str
    text: str  # paragraphs
    lists: dict[str, Rows] = field(default_factory=dict)  # by heading
    below: tuple[Topic, ...] = ()

    @property
    def summary(self) -> str:
        """The first paragraph, as one line."""
        return " ".join(self.text.partition("\n\n")[0].split())

    def descendants(self) -> Iterator[Topic]:
        """All commands below it, each before its own."""
        for topic in self.below:
            yield topic
            yield from topic.descendants()


def cv(verbs: dict[str, Verb]) -> Topic:
    """``cv`` with all verbs, in the order of their tasks."""
    top = _topic(finished(build_app({}, None)), "cv")
    below: dict[str, Topic] = {}
    for verb in verbs.values():
        with _unless_libraries_are_missing():
            (below[verb.name],) = _topic(finished(build_app({verb.name: verb}, verb)), "cv").below
    tasks = by_task(below)
    lists = {task: [(name, below[name].summary) for name in names] for task, names in tasks.items()}
    return replace(
        top, lists=top.lists | lists, below=tuple(below[name] for names in tasks.values() for name in names)
    )


def mount_program(program: str) -> Topic:
    """``cvmount`` or ``cvumount``."""
    return _topic(finished(command_app(program)), program)


def servers() -> list[Topic]:
    """The servers, with their settings."""
    found = []
    for program, settings in SETTINGS.items():
        with _unless_libraries_are_missing():
            parser_of = pkgutil.resolve_name("cloudverge_wire.arguments:parser_of")
            found.append(_server(program, parser_of(pkgutil.resolve_name(settings))))
    return found


def mount_options() -> Rows:
    """The words that ``-o`` accepts."""
    return list(pkgutil.resolve_name("cloudverge_mount.kernel.mountoptions:MEANINGS").items())


def exit_codes() -> Rows:
    """The table that ``exits`` begins with."""
    return re.findall(r"^\| (\d+) \| (.*) \|$", exits.__doc__ or "", re.MULTILINE)


@contextmanager
def _unless_libraries_are_missing() -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        if not exits.is_foreign(error):
            raise


def _topic(command: Command, name: str) -> Topic:
    context = command.context_class(command, info_name=name)
    lists: dict[str, Rows] = {}
    for param in command.params:
        if isinstance(param, TyperArgument | TyperOption) and (record := param.get_help_record(context)):
            heading = OPTIONS if isinstance(param, TyperOption) else "Arguments"
            term = record[0] if isinstance(param, TyperOption) else record[0].strip("[]")
            lists.setdefault(heading, []).append((term, _meaning(param)))
    inner = command.commands if isinstance(command, TyperGroup) else {}
    below = {
        word: _topic(each, f"{name} {word}")
        for word, each in inner.items()
        if isinstance(each, Command) and not each.hidden
    }
    if below:
        lists[COMMANDS] = [(word, topic.summary) for word, topic in below.items()]
    usage = " ".join((name, *command.collect_usage_pieces(context)))
    return Topic(name, usage, inspect.cleandoc(command.help or ""), lists, tuple(below.values()))


def _meaning(param: TyperArgument | TyperOption) -> str:
    notes = [param.help or ""]
    if param.min is not None and param.max is not None:
        notes.append(f"From {param.min:g} to {param.max:g}.")
    if isinstance(param.show_default, str):
        notes.append(f"Default: {param.show_default}.")
    elif param.show_default and param.default and not callable(param.default):
        notes.append(f"Default: {getattr(param.default, 'value', param.default)}.")
    if param.required and isinstance(param, TyperOption):
        notes.append("Required.")
    return " ".join(notes).strip()


def _server(program: str, parser: argparse.ArgumentParser) -> Topic:
    rows = [
        (f"{', '.join(action.option_strings)} {action.metavar or ''}".strip(), (action.help or "") % {})
        for action in parser._actions  # argparse has no public list of them
        if action.dest not in ("help", "version")
    ]
    text = f"{inspect.cleandoc(parser.description or '')}\n\n{parser.epilog}"
    return Topic(program, f"{program} [OPTIONS]", text, {OPTIONS: rows})
