"""``cv`` alone, and the hints for commands that people guess."""

import re
import shlex

import pytest

from cloudverge_cli import commandtree
from cloudverge_cli.catalog import installed_verbs
from cloudverge_cli.main import GUESSES, build_app, run
from cloudverge_cli.programs import command_app
from cloudverge_cli.running import finished
from cloudverge_cli.start import DAILY, EXAMPLES


def test_cv_alone_prints_a_start_that_fits_a_small_terminal_with_its_prompts(capsys):
    verbs = installed_verbs()
    assert run([], verbs) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert len(err.splitlines()) <= 22
    assert max(map(len, err.splitlines())) <= 80
    assert all(each in err for each in (*EXAMPLES, "cv --help", "man cv"))
    for name in DAILY:
        assert verbs[name].summary().startswith(re.search(rf"(?m)^  {name} +(\w.+)", err)[1])


def test_the_start_names_only_installed_commands(capsys):
    run([], {"sync": installed_verbs()["sync"]})
    err = capsys.readouterr().err
    assert "\n  sync " in err
    assert not re.search("login|grant|status|install-helper", err)


def test_the_help_keeps_all_commands(capsys):
    assert run(["--help"], installed_verbs()) == 0
    assert set(installed_verbs()) <= set(re.findall(r"(?m)^  (\S+)", capsys.readouterr().out))


@pytest.mark.parametrize("example", EXAMPLES)
def test_each_example_is_a_valid_command_line(example):
    program, *words = shlex.split(example)
    if program == "cv":
        verb = installed_verbs()[words.pop(0)]
        command = finished(build_app({verb.name: verb}, verb)).commands[verb.name]
    else:
        command = finished(command_app(program))
    assert not command.make_context(program, words).args


@pytest.mark.parametrize(
    ("guess", "meant"),
    [
        ("invite", "cv admin invite create"),
        ("versions", "cv history"),
        ("quota", "cv status"),
        ("undelete", "cv restore"),
        ("user", "cv admin user"),
        ("users", "cv admin user"),
    ],
)
def test_a_guessed_command_leads_to_the_real_one(guess, meant, capsys):
    assert run([guess], installed_verbs()) == 2
    assert meant in capsys.readouterr().err


def test_hints_name_only_commands_that_exist():
    topics = {each.name: each for each in commandtree.cv(installed_verbs()).descendants()}
    for verb, word in re.findall(r"\bcv (\w\S*) (\S+)", " ".join(GUESSES.values())):
        assert f"cv {verb}" in topics
        assert verb != "admin" or f"cv admin {word}" in topics
