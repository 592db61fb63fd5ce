"""The command lines that ``cv`` answers without typer's parser have the same results as with it."""

import inspect
import json
import os
import signal
from pathlib import Path

import pytest
import typer

from cloudverge_cli.catalog import Verb, installed_verbs
from cloudverge_cli.completing import complete_verb
from cloudverge_cli.main import run
from cloudverge_cli.shortcuts import run_shortcut
from cloudverge_mount.process.runningmounts import MountRecord, encode_record, read_record
from cloudverge_protocol.errors import Code
from cloudverge_protocol.ids import UNNAMED_VERSION
from tests.fixtures.cluster import wait_until
from tests.fixtures.scriptedmounts import AS_INSTALLED, DONE, STALL, WELL, WITH_TYPER, scripted_mounts, tab

ODD = "caf\udce9 [b]\n"
FULL = {"error": "the quota is used up", "code": int(Code.QUOTA)}


@pytest.fixture
def mounts():
    with scripted_mounts() as made:
        yield made


def agreed(mounts, *words, meanwhile=lambda process: None, **options):
    """The exit code, stdout, stderr and requests of a command, which are the same in both ways."""
    results = []
    for code in (AS_INSTALLED, WITH_TYPER):
        mounts.asked.clear()
        process = mounts.start(code, *words, **options)
        meanwhile(process)
        out, err = process.communicate()
        results.append((process.returncode, out, err, list(mounts.asked)))
    assert results[0] == results[1]
    return results[0]


@pytest.mark.parametrize(
    ("answers", "code", "said"),
    [
        ([WELL, DONE], 0, b""),
        ([WELL, FULL], 4, b"the quota is used up"),
        ([DONE | {"not_sent": ["a was refused"]}], 1, b"but a was refused"),
        ([WELL], 7, b"ended before it had answered"),
        ([], 7, b"ended before it had answered"),
    ],
)
def test_sync_asks_once_and_succeeds_only_if_all_is_stored(mounts, answers, code, said):
    mounts.add("cloud", *answers)
    ended, out, err, asked = agreed(mounts, "sync", "cloud")
    assert (ended, out, asked) == (code, b"", [("cloud", "sync")])
    assert said in err


@pytest.mark.parametrize(
    ("words", "code", "asked"),
    [
        (["~/cloud/../cloud/missing/"], 0, ["cloud", "cloud.shared/team"]),
        (["link/file"], 0, ["cloud", "cloud.shared/team"]),
        (["cloud.shared/team/a"], 0, ["cloud.shared/team"]),
        # The kernel does not have the inner mount, so the outer one may have got the writes.
        ([f"cloud/{ODD}/a"], 4, ["cloud", "cloud.shared/team", f"cloud/{ODD}"]),
        (["cloudy"], 1, []),
        ([], 4, ["cloud", "cloud.shared/team", f"cloud/{ODD}"]),
    ],
)
def test_sync_chooses_among_mounts_and_shares(mounts, words, code, asked):
    share = mounts.add("cloud.shared/team", DONE, is_listed=False, is_idle=True)
    mounts.add("cloud", DONE, shares=(share,))
    mounts.add(f"cloud/{ODD}", FULL)
    (mounts.folder / "link").symlink_to("cloud")
    ended, _, _, requests = agreed(mounts, "sync", *words)
    assert (ended, [name for name, _ in requests]) == (code, asked)


@pytest.mark.parametrize(("fields", "code"), [({}, 7), ({"started": 1}, 1)])
def test_sync_fails_for_a_mount_that_does_not_listen_or_has_died(mounts, fields, code):
    mounts.add("cloud", is_listening=False, **fields)
    assert agreed(mounts, "sync", "cloud")[0] == code


@pytest.mark.parametrize("answers", [(DONE, FULL), (FULL, DONE)])
def test_sync_waits_for_an_ejected_mount_and_for_a_new_one_at_the_same_place(mounts, answers):
    for answer in answers:
        mounts.add("cloud", answer)
    assert agreed(mounts, "sync", "cloud")[0] == 4


def test_sync_waits_for_a_later_mount_that_hides_a_deeper_one(mounts):
    inner = mounts.add("cloud/inner", DONE, device="0:2")
    wait_until(lambda: float(Path("/proc/uptime").read_text().split()[0]) * 100 > inner.started + 1)
    mounts.add("cloud", FULL, device="0:1")
    rows = [("/inner", 2), ("", 1)]
    lines = (f"9 8 0:{device} / {mounts.folder}/cloud{at} rw - fuse.cloudverge x rw\n" for at, device in rows)
    (mounts.folder / "table").write_text("".join(lines))
    with_table = "import cloudverge_host.mounts as m; m.MOUNTINFO = m.Path('table');"
    process = mounts.start(with_table + AS_INSTALLED, "sync", "cloud/inner/a")
    process.communicate()
    assert process.returncode == 4


@pytest.mark.parametrize(("link", "asked"), [("cloud/link", ["cloud", "other"]), ("outside", ["other"])])
def test_sync_of_a_symlink_waits_for_the_mount_of_its_target(mounts, link, asked):
    mounts.add("cloud", DONE)
    mounts.add("other", FULL)
    (mounts.folder / link).parent.mkdir(exist_ok=True)
    (mounts.folder / link).symlink_to(mounts.folder / "other")
    code, _, _, requests = agreed(mounts, "sync", f"{link}/")
    assert (code, requests) == (4, [(name, "sync") for name in asked])


@pytest.mark.parametrize("verb", ["sync", "status"])
@pytest.mark.parametrize(
    ("path", "code"), [("dead", 1), ("dead/a", 1), ("deadly", 0), ("bound/a", 0), ("scratch/a", 0)]
)
def test_a_mount_does_not_answer_for_an_unlisted_one_inside_it(mounts, verb, path, code):
    mounts.add("cloud", DONE, device="0:1")
    ours = "fuse.cloudverge"
    rows = [("", 1, ours), ("/dead", 2, ours), ("/bound", 1, ours), ("/scratch", 3, "tmpfs")]
    lines = (f"9 8 0:{device} / {mounts.folder}/cloud{at} rw - {kind} x rw\n" for at, device, kind in rows)
    (mounts.folder / "table").write_text("".join(lines))
    with_table = "import cloudverge_host.mounts as m; m.MOUNTINFO = m.Path('table');"
    process = mounts.start(with_table + AS_INSTALLED, verb, f"cloud/{path}")
    _, err = process.communicate()
    assert (process.returncode, b"is not in one of your" in err) == (code, bool(code))


@pytest.mark.parametrize(
    ("target", "code"), [("dead", 1), ("dead/a", 1), ("cloud/dead/a", 1), ("plain", 0), ("bound/a", 0)]
)
def test_sync_of_a_symlink_into_an_unlisted_mount_fails(mounts, target, code):
    mounts.add("cloud", DONE, device="0:1")
    rows = [("cloud", 1), ("dead", 2), ("cloud/dead", 3), ("bound", 1)]
    lines = (f"9 8 0:{device} / {mounts.folder}/{at} rw - fuse.cloudverge x rw\n" for at, device in rows)
    (mounts.folder / "table").write_text("".join(lines))
    (mounts.folder / "cloud").mkdir()
    (mounts.folder / "cloud/link").symlink_to(mounts.folder / target)
    with_table = "import cloudverge_host.mounts as m; m.MOUNTINFO = m.Path('table');"
    process = mounts.start(with_table + AS_INSTALLED, "sync", "cloud/link/")
    _, err = process.communicate()
    assert (process.returncode, b"is not in one of your" in err) == (code, bool(code))


@pytest.mark.parametrize("verb", ["sync", "status"])
def test_ctrl_c_ends_the_wait_silently(mounts, verb):
    def interrupt(process):
        wait_until(lambda: mounts.asked)
        process.send_signal(signal.SIGINT)

    def heed_ctrl_c():
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # a shell ignores it for its background jobs

    mounts.add("cloud", STALL)
    assert agreed(mounts, verb, "cloud", meanwhile=interrupt, preexec_fn=heed_ctrl_c)[:3] == (130, b"", b"")


@pytest.mark.parametrize(("words", "code"), [([], 0), ([ODD], 0), (["elsewhere"], 1)])
def test_status_tells_the_same(mounts, words, code):
    mounts.add(ODD, WELL | {"space": "Zoë", "degraded": ["offline"]})
    ended, out, _, _ = agreed(mounts, "status", *words, variables={"PYTHONIOENCODING": "ascii"})
    assert ended == code
    assert ("Zoë".encode() in out) == (code == 0)


def test_status_needs_no_reader(mounts):
    mounts.add("cloud", WELL)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe, open("/dev/full", "wb") as full:
        assert agreed(mounts, "status", stdout=pipe)[:3] == (1, None, b"")
        assert b"No space left" in agreed(mounts, "status", stdout=full)[2]
    assert agreed(mounts, "status", preexec_fn=lambda: os.close(1))[:3] == (0, b"", b"")


@pytest.mark.parametrize(
    "words", [[], ["pin", "a"], ["sync", "-h"], ["sync", ""], ["sync", "a", "b"], ["status", "a", "--json"]]
)
def test_any_other_line_is_left_to_typer(words):
    assert run_shortcut(words) is None


def offers(capsys, monkeypatch, variables, verbs):
    """The exit code and the words that ``complete_verb`` prints, and those of typer."""
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    ours = complete_verb(variables, lambda: verbs), capsys.readouterr().out.split()
    return ours, (run([], verbs), capsys.readouterr().out.split())  # rich breaks long lines of help


@pytest.mark.parametrize("typed", ["cv ", "cv s", "cv sync", "/usr/bin/cv add-", "cv nonsense"])
@pytest.mark.parametrize("shell", [("bash",), ("zsh",), ("fish", "get-args"), ("fish", "is-args")])
def test_tab_offers_the_same_verbs(shell, typed, capsys, monkeypatch):
    ours, typers = offers(capsys, monkeypatch, tab(shell[0], typed, *shell[1:]), installed_verbs())
    assert ours == typers


@pytest.mark.parametrize("typed", ["cv --", "cv space ", "cv sync a", "cv 's", "cv"])
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_tab_for_anything_else_is_left_to_typer(shell, typed):
    assert complete_verb(tab(shell, typed), installed_verbs) is None


@pytest.mark.parametrize(
    ("body", "is_quick"),
    [
        ('"""Ann\'s "boat": `row` for $5."""', True),
        ("'Other quotes.'", True),
        ("pass", True),
        ('"""A [bold]boat."""', False),
    ],
)
@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_tab_shows_the_help_of_another_package(shell, body, is_quick, tmp_path, capsys, monkeypatch):
    (tmp_path / "boats").mkdir()
    (tmp_path / "boats/verbs.py").write_text(f'\ndef row():\n    {body}\n\ndef sail():\n    """Sail."""\n')
    monkeypatch.syspath_prepend(tmp_path)
    ours, typers = offers(capsys, monkeypatch, tab(shell, "cv "), {"row": Verb("row", "boats.verbs", "row")})
    assert ours == (typers if is_quick else (None, []))


def test_tab_offers_the_verb_of_a_package_as_soon_as_it_is_installed(mounts):
    package = mounts.folder / "boats-1.dist-info"
    package.mkdir()
    (package / "METADATA").write_text("Name: boats\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[cloudverge.verbs]\nrow = boats:row\n")
    assert agreed(mounts, variables=tab("bash", "cv ro"))[:2] == (0, b"row\n")


def test_the_help_that_is_read_from_the_source_is_that_of_each_verb():
    for verb in installed_verbs().values():
        loaded = verb.load()
        text = loaded.info.help if isinstance(loaded, typer.Typer) else inspect.getdoc(loaded)
        assert verb.summary() == text.partition("\n")[0]


def test_records_of_other_versions_are_read_and_damaged_ones_are_not(tmp_path: Path):
    file, record = tmp_path / "1.json", MountRecord(f"/{ODD}", 1, 2, "ann", "/cache", "/1.sock")
    first = {name: getattr(record, name) for name in MountRecord._fields[:6]}
    whole = record._replace(arguments=("-o", "ro"), grant=3, shares=(record,))
    for content, expected in [
        (encode_record(whole), whole),
        (json.dumps(first | {"later": 1}).encode(), record._replace(protocol=UNNAMED_VERSION)),
        (json.dumps(first | {"pid": "1"}).encode(), None),
        (json.dumps(first | {"shares": [1]}).encode(), None),
        *((damaged, None) for damaged in (b"", b"\xff", b"{}", b"[]", b"null", b'"pid"')),
    ]:
        file.write_bytes(content)
        assert read_record(file) == expected
