"""The command line lists verbs without importing them, and converts errors to one line and an exit code."""

import io
import json
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import typer

from cloudverge_cli import commandtree
from cloudverge_cli.catalog import Verb, installed_verbs
from cloudverge_cli.exits import exit_code, missing_extra
from cloudverge_cli.main import run
from cloudverge_cli.running import new_app, run_app
from cloudverge_protocol.errors import CloudVergeError, Code, make_error

VERBS = '''
import {imported}
import typer
from cloudverge_protocol.errors import Code, Denied

def greet(name: str, loud: bool = False) -> None:
    """Say hello to somebody.

    More than one line is not listed.
    """
    print(name.upper() if loud else name)

def fail() -> None:
    """Always denied."""
    raise Denied(Code.FORBIDDEN, "space 7 is not yours")

def fetch(path: str) -> None:
    """Read a file."""
    open(path)

boat = typer.Typer(help="Boats, and what is done with them.\\nNot listed.")

@boat.callback(invoke_without_command=True)
def boats(context: typer.Context) -> None:
    """Lists, where no verb is named."""
    if context.invoked_subcommand is None:
        print("no boats")

@boat.command()
def row(strokes: int) -> None:
    """Row."""
    if strokes > 9:
        raise Denied(Code.FORBIDDEN, "too far")
    print("splash " * strokes)
'''


@pytest.fixture
def verbs(tmp_path, monkeypatch):
    """Builds a catalogue of three verbs, one of them a group, whose module imports a given library."""

    def build(imported: str = "os") -> dict[str, Verb]:
        name = f"made_{tmp_path.name}"
        package = tmp_path / f"{name}_room"
        package.mkdir(exist_ok=True)
        (package / "__init__.py").touch()
        (package / "verbs.py").write_text(VERBS.format(imported=imported))
        monkeypatch.syspath_prepend(str(tmp_path))
        module = f"{name}_room.verbs"
        return {name: Verb(name, module, name) for name in ("greet", "fail", "fetch", "boat")}

    return build


def test_help_lists_every_verb_with_a_line_and_imports_none(verbs, capsys):
    made = verbs("no_such_library")
    assert run(["--help"], made) == 0
    printed = capsys.readouterr().out
    assert "greet  Say hello to somebody." in printed
    assert "More than one line" not in printed
    assert "boat   Boats, and what is done with them.\n" in printed
    assert "Not listed" not in printed
    assert made["greet"].module not in sys.modules


def test_help_groups_verbs_by_task_and_lists_unknown_ones_last(verbs, capsys):
    made, ours = verbs(), installed_verbs()
    assert run(["--help"], {"greet": made["greet"], "grant": ours["grant"], "sync": ours["sync"]}) == 0
    listed = re.findall(r"^(\w.*):\n  (\w+)", capsys.readouterr().out, re.MULTILINE)
    assert listed == [("Daily use", "sync"), ("Sharing", "grant"), ("Other commands", "greet")]


def test_the_manual_has_the_commands_of_a_group_and_no_verb_without_its_library(verbs):
    assert commandtree.cv(verbs("no_such_library")).below == ()
    topics = {topic.name: topic for topic in commandtree.cv(verbs()).descendants()}
    assert list(topics) == ["cv greet", "cv fail", "cv fetch", "cv boat", "cv boat row"]
    assert topics["cv greet"].summary == "Say hello to somebody."


def test_help_shows_whole_lines(verbs, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "40")
    assert run(["--help"], verbs()) == 0
    assert "..." not in capsys.readouterr().out.split("Other commands:")[1]


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("cv b", ["boat"]),
        ("cv greet --l", ["--loud"]),
        ("cv boat ", ["row"]),
        ("cv ", ["greet", "fail", "fetch", "boat"]),
    ],
)
def test_a_shell_completes_verbs_and_their_options(typed, offered, verbs, capsys, monkeypatch):
    monkeypatch.setenv("_CV_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    assert run([], verbs()) == 0
    assert capsys.readouterr().out.split() == offered


def test_the_chosen_verb_runs_with_its_options(verbs, capsys):
    assert run(["greet", "--loud", "ann"], verbs()) == 0
    assert capsys.readouterr().out == "ANN\n"


def test_an_error_is_one_line_on_stderr_and_an_exit_code(verbs, capsys):
    assert run(["fail"], verbs()) == 1
    captured = capsys.readouterr()
    assert captured.err == "cv: space 7 is not yours\n"
    assert captured.out == ""


def test_a_file_that_cannot_be_used_is_one_line_too(verbs, capsys):
    assert run(["fetch", "/etc/hosts/x"], verbs()) == 1
    assert capsys.readouterr().err == "cv: /etc/hosts/x: Not a directory\n"


def test_a_value_of_the_wrong_kind_is_explained_in_plain_words(verbs, capsys):
    assert run(["boat", "row", "often"], verbs()) == 2
    assert capsys.readouterr().err.endswith("Invalid value for 'strokes': must be a valid integer\n")


def test_wrong_usage_ends_with_2(verbs):
    assert run(["greet"], verbs()) == 2
    assert run(["nonsense"], verbs()) == 2


def test_a_verb_without_its_library_names_the_install_that_brings_it(verbs, capsys):
    assert run(["greet", "ann"], verbs("no_such_library")) == 1
    assert "no_such_library" in capsys.readouterr().err
    assert 'pip install "cloudverge[mount] @ file://' in missing_extra(
        "cv sync", "cloudverge_cli.commands.status", "trio"
    )
    assert "cloudverge[embedded]" in missing_extra("cv up", "cloudverge_embedded.updown", "asyncpg")


def test_a_missing_module_of_our_own_is_a_bug_and_shows_as_one(verbs):
    with pytest.raises(ModuleNotFoundError):
        run(["greet", "ann"], verbs("cloudverge_nonsense"))


@pytest.mark.parametrize("code", list(Code))
def test_every_error_has_an_exit_code_of_its_own_kind(code):
    error = make_error(code)
    assert exit_code(error) in (1, 4, 5, 6, 7)
    assert exit_code(error) != 2  # wrong usage is typer's


def test_a_missing_right_has_the_exit_code_of_a_refusal():
    assert exit_code(make_error(Code.FORBIDDEN)) == exit_code(make_error(Code.NOT_FOUND)) == 1


def test_a_group_has_verbs_of_its_own(verbs, capsys):
    assert run(["boat", "row", "2"], verbs()) == 0
    assert capsys.readouterr().out == "splash splash \n"
    assert run(["boat"], verbs()) == 0
    assert capsys.readouterr().out == "no boats\n"
    assert run(["boat", "row", "10"], verbs()) == 1
    assert capsys.readouterr().err == "cv: too far\n"
    assert run(["boat", "fly"], verbs()) == 2


def test_an_unknown_kind_of_error_is_a_plain_failure():
    assert exit_code(CloudVergeError(Code.INTERNAL)) == 1


def test_the_installed_verbs_are_those_of_the_rooms():
    assert {"up", "down", "status", "sync", "install-helper"} <= set(installed_verbs())


def test_help_of_the_installed_program_imports_no_room(tmp_path: Path):
    code = (
        "import sys; from cloudverge_cli.catalog import installed_verbs; from cloudverge_cli.main import run;"
        "run(['--help'], installed_verbs());"
        "bad = {'cloudverge_client', 'cloudverge_embedded', 'trio', 'asyncpg', 'pyfuse3'} & set(sys.modules);"
        "sys.exit(str(bad) if bad else 0)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=tmp_path)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("url", "hint"),
    [
        ("https://example.org/cv.git", "git+https://example.org/cv.git@ab12"),
        ("file:///cv", "git+file://localhost/cv@ab12"),
    ],
)
def test_after_an_install_from_git_the_hint_installs_the_same_commit(url, hint, monkeypatch):
    recorded = json.dumps({"url": url, "vcs_info": {"vcs": "git", "commit_id": "ab12"}})
    installed = SimpleNamespace(read_text={"direct_url.json": recorded}.get)
    monkeypatch.setattr("cloudverge_cli.exits.distribution", lambda _: installed)
    assert missing_extra("cvmount", "cloudverge_mount", "trio").endswith(f'"cloudverge[mount] @ {hint}"')


@pytest.mark.parametrize(
    ("has_pip", "installer", "command"),
    [
        (True, "uv", "'/my env/python' -m pip install"),
        (False, "uv", "uv pip install --python '/my env/python'"),
        (False, "pip", "pip --python '/my env/python' install"),
    ],
)
def test_the_hint_installs_in_the_environment_of_the_program(has_pip, installer, command, monkeypatch):
    installed = SimpleNamespace(read_text={"INSTALLER": installer}.get)
    with monkeypatch.context() as patch:
        patch.setattr("cloudverge_cli.exits.distribution", lambda _: installed)
        patch.setattr("sys.executable", "/my env/python")
        patch.setattr("importlib.util.find_spec", lambda _: has_pip or None)
        hint = missing_extra("cvmount", "cloudverge_mount", "trio")
    assert hint.endswith(f': {command} "cloudverge[mount]"')


def test_a_name_that_is_not_utf_8_is_printed_with_its_bytes_in_a_strict_locale(monkeypatch):
    output, app = io.TextIOWrapper(io.BytesIO(), encoding="utf-8"), new_app()
    monkeypatch.setattr("sys.stdout", output)
    app.command("show")(lambda name: typer.echo(name))
    assert run_app(app, "cv", ["caf\udce9"]) == 0
    assert output.buffer.getvalue() == b"caf\xe9\n"
