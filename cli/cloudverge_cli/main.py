"""The command ``cv``: builds the app from the installed verbs, and imports only the chosen one.

Installed scripts import this module by its name before any work. So it imports typer only after ``shortcuts`` and
``completing`` have declined the command line.
"""

import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

lazy import typer

from cloudverge_cli.catalog import Verb, installed_verbs
from cloudverge_cli.completing import COMPLETE_VARIABLE, complete_verb
from cloudverge_cli.exits import INTERRUPTED, WRONG_USAGE, complain, is_foreign, missing_extra
from cloudverge_cli.shortcuts import run_shortcut
lazy from cloudverge_cli.running import new_app, run_app
lazy from cloudverge_cli.start import start_text
lazy from cloudverge_cli.tasks import VerbsByTask

# Commands that people guess. The most similar verb would be a wrong hint.
GUESSES: Final = {
    "share": "cv grant shares a folder with a user, and cv link makes a public link",
    "shares": "cv grants and cv links list what is shared",
    "unshare": "cv revoke ends a grant or a link",
    "team": "cv space create makes a team, and cv member manages its members",
    "invite": "cv admin invite create invites a new user, and cv member add adds a user to a team",
    "user": "cv admin user manages the users, and cv whoami shows your account",
    "quota": "cv status shows your quota, and cv admin quota sets one",
    "versions": "cv history PATH lists the versions of a file, and cv restore brings one back",
    "version": "cv --version shows that of CloudVerge, and cv history PATH lists those of a file",
    "undelete": "cv trash lists deleted files, and cv restore PATH brings one back",
    "mount": "use cvmount DIR",
    "umount": "use cvumount DIR",
    "unmount": "use cvumount DIR",
}
GUESSES.update({f"{word}s": GUESSES[word] for word in ("invite", "user", "quota", "team")})


def main() -> None:
    """Entry point of ``cv``."""
    arguments = sys.argv[1:]
    if os.environ.get(COMPLETE_VARIABLE):
        code = None if arguments else complete_verb(os.environ, installed_verbs)
    else:
        code = run_shortcut(arguments)
    sys.exit(run(arguments, installed_verbs()) if code is None else code)


def run(arguments: Sequence[str], verbs: dict[str, Verb]) -> int:
    """Run one command line; returns the exit code. Errors are one line on stderr."""
    if not arguments and not os.environ.get(COMPLETE_VARIABLE):
        print(start_text(verbs), file=sys.stderr)
        return WRONG_USAGE
    if arguments and arguments[0] == "help":
        arguments = [*(word for word in arguments[1:] if not word.startswith("-")), "--help"]
    if arguments and (guess := arguments[0]) in GUESSES and guess not in verbs:
        return complain("cv", f"there is no command {guess}: {GUESSES[guess]}", WRONG_USAGE)
    chosen = verbs.get(_verb_among(arguments or _being_completed()))
    is_listed = chosen is None or not arguments or arguments[0] != chosen.name
    try:
        return run_app(build_app(verbs, chosen, is_listed=is_listed), "cv", arguments)
    except ModuleNotFoundError as error:
        if chosen is None or not is_foreign(error):
            raise
        return complain("cv", missing_extra(f"cv {chosen.name}", chosen.module, error.name), 1)
    except KeyboardInterrupt:  # while the verb was imported
        return INTERRUPTED


def _verb_among(arguments: Sequence[str]) -> str:
    return next((word for word in arguments if not word.startswith("-")), "")


def _being_completed() -> list[str]:
    """The words after ``cv`` in a command line that the shell wants to complete."""
    typed = os.environ.get("_TYPER_COMPLETE_ARGS") or os.environ.get("COMP_WORDS") or ""
    return typed.split()[1:]


def build_app(verbs: dict[str, Verb], chosen: Verb | None, *, is_listed: bool = True) -> typer.Typer:
    """The typer app: the chosen verb completely, the others only with name and help."""
    app = new_app("CloudVerge: a network filesystem. cvmount ~/cloud mounts your space; cv does the rest.")
    app.callback(cls=VerbsByTask)(_nothing)
    for verb in verbs.values():
        if verb is chosen:
            _add(app, verb.name, verb.load())
        else:  # reading the help of all verbs takes longer than most commands
            app.command(verb.name, help=verb.summary() if is_listed else "")(_not_chosen(verb))
    return app


def _add(app: typer.Typer, name: str, loaded: Callable[..., Any] | typer.Typer) -> None:
    if isinstance(loaded, typer.Typer):
        app.add_typer(loaded, name=name)
    else:
        app.command(name)(loaded)


def _nothing() -> None:
    """Without a callback, typer would treat a single verb as the whole program."""


def _not_chosen(verb: Verb) -> Callable[[], Any]:
    def stand_in() -> None:
        raise AssertionError(f"{verb.name} was not chosen")

    return stand_in
