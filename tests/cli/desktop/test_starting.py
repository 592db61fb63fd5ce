"""What the desktop program decides, without a screen."""

import pytest

from cloudverge_cli.desktop.actions import Failed, Result
from cloudverge_cli.desktop.overview import overview_of
from cloudverge_cli.desktop.starting import Attempt, Setup, Starter
from cloudverge_cli.desktop.texts import language_in
from tests.cli.desktop.test_actions import commands

STARTER = Starter("/bin/cv")
IDLE = {"pending_files": 0, "pending_bytes": 0, "pending_entries": 0}


def test_neither_password_nor_invitation_is_in_a_command_line():
    attempt = Attempt("https://files.example.org/sign-up?invite=s3cret", "ab cd", "-ann", "s3cret too")
    assert "s3cret" not in " ".join(STARTER.sign_in(attempt))
    assert attempt.secrets() == [attempt.address, attempt.password]


def test_a_later_start_mounts_only_if_necessary_and_always_names_the_server():
    setup = Setup("/home/ann/cloud", "https://files.example.org", "ann")
    status = b'{"mounts": [{"mountpoint": "/home/ann/cloud"}]}'

    def last_command(failing):
        return commands(
            STARTER.mount_if_necessary(setup), lambda words: Result(failing not in words, status)
        )[-1]

    assert "cvmount" not in last_command("nothing")
    mount = "/bin/cvmount --server=https://files.example.org --user=ann -- /home/ann/cloud"
    assert last_command("status") == last_command("findmnt") == mount
    with pytest.raises(Failed):
        commands(STARTER.mount(Setup("/home/ann/cloud")))


def test_a_mount_around_the_folder_does_not_count_as_its_mount():
    def answer(words):
        is_missing = (words[0], words[-1]) == ("findmnt", "/cloud/work")
        return Result(not is_missing, b'{"mounts": [{"mountpoint": "/cloud"}]}')

    steps = STARTER.mount_if_necessary(Setup("/cloud/work", "https://files.example.org"))
    assert "cvmount" in commands(steps, answer)[-1]


@pytest.mark.parametrize(
    ("mounts", "problems", "headline", "uploads"),
    [
        ([IDLE], [], "Everything is uploaded", ""),
        (
            [IDLE, IDLE | {"pending_files": 2, "pending_bytes": 2048}],
            [],
            "Uploading…",
            "Files to upload: 2 (2.0 KiB)",
        ),
        (
            [IDLE | {"pending_entries": 1, "is_away": True}],
            ["offline"],
            "The server cannot be reached",
            "Changes to upload: 1",
        ),
        ([IDLE | {"is_silent": True}], ["no answer"], "Something needs your attention", ""),
        (
            [IDLE, IDLE | {"share_of": "/cloud", "degraded": ["unsent changes"]}],
            ["unsent changes"],
            "Something needs your attention",
            "",
        ),
        (
            [IDLE | {"is_away": True, "degraded_kinds": ["sign-in"]}],
            ["cv login"],
            "You are signed out",
            "No change waits for its upload.",
        ),
    ],
)
def test_the_window_calls_everything_uploaded_only_if_it_knows_that(mounts, problems, headline, uploads):
    state = overview_of({"mounts": mounts, "problems": problems}, [])
    assert (state.headline, state.uploads, list(state.problems)) == (headline, uploads, problems)


@pytest.mark.parametrize(
    ("environment", "code"),
    [
        ({"LANG": "de_AT.UTF-8"}, "de"),
        ({"LANG": "de_DE.UTF-8", "LC_ALL": "fr_FR"}, "fr"),
        ({"LANG": "de_DE.UTF-8", "LANGUAGE": "ca:es:en"}, "es"),
        ({"LANG": "de_DE.UTF-8", "LANGUAGE": "en_GB:de"}, "en"),
        ({"LANG": "C", "LANGUAGE": "de"}, "en"),
        ({}, "en"),
    ],
)
def test_the_language_is_that_of_the_desktop(environment, code):
    assert language_in(environment) == code
