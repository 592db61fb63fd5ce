"""``cv install-helper``: what it installs works with man(1), bash and mount(8)."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from cloudverge_cli.catalog import installed_verbs
from cloudverge_cli.main import run
from cloudverge_cli.manpages import manual_page

BIN = Path(sys.executable).parent
HELP = """\
Usage: boat row [OPTIONS]

  Row a boat.

  .It may be slow.

Options:
  -s, --strokes N  How many.
  --an-option-with-a-long-name VALUE
                   On the next line.
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Where everything is installed, and what was printed."""
    folder = tmp_path_factory.mktemp("installed")
    command = [BIN / "cv", "install-helper", "--dir", folder, "--share", folder]
    return folder, subprocess.run(command, check=True, capture_output=True, text=True).stdout


def test_a_page_has_a_list_of_options_and_nothing_that_troff_obeys():
    page = manual_page("boat", 1, {"boat": HELP, "boat row": HELP})
    assert page.startswith(
        '.TH "BOAT" 1 "" CloudVerge\n.SH NAME\nboat \\- Row a boat\n.SH SYNOPSIS\nboat row'
    )
    assert ".TP\n.B \\-s, \\-\\-strokes N\nHow many.\n" in page
    assert ".TP\n.B \\-\\-an\\-option\\-with\\-a\\-long\\-name VALUE\nOn the next line.\n" in page
    assert "\n\\&.It may be slow.\n" in page
    assert '\n.SH "BOAT ROW"\n' in page


def test_every_program_has_a_manual_page(installed):
    pages = {path.name: path.read_text() for path in installed[0].glob("man/man?/*")}
    assert {"cv.1", "cvmount.1", "cvumount.1", "cloudverge-auth.8", "cloudverge-chunkserver.8"} <= set(pages)
    assert '.SH "CV SPACE CREATE"' in pages["cv.1"]
    assert "\\-\\-cache\\-dir DIR" in pages["cvmount.1"]
    assert ".B offline=strict\n" in pages["cvmount.1"].split('.SH "MOUNT OPTIONS"')[1]
    assert ".B \\-\\-data\\-dir DIR\n" in pages["cloudverge-web.8"]


def test_bash_completes_a_typed_word(installed):
    script = f"""
        source {installed[0]}/bash-completion/completions/cv
        COMP_WORDS=(cv install); COMP_CWORD=1
        _cv_completion {BIN}/cv
        echo "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True)
    assert done.stdout == "install-helper\n"


def test_the_line_for_fstab_is_printed_and_its_helper_is_there(installed):
    folder, printed = installed
    assert "\n  cloudverge  /mnt/cloud  fuse.cloudverge  nofail,_netdev  0  0\n" in printed
    assert os.access(folder / "mount.fuse.cloudverge", os.X_OK)


def test_the_extension_for_nautilus_needs_no_root_and_nothing_of_our_environment(tmp_path):
    command = [BIN / "cv", "install-helper", "--nautilus", "--dir", tmp_path / "missing", "--share", tmp_path]
    subprocess.run(command, check=True, capture_output=True)
    extensions = tmp_path / "nautilus-python/extensions"
    assert repr(str(BIN / "cv")) in (extensions / "cloudverge_extension.py").read_text()
    script = "from cloudverge_nautilus import actions, marks; print(*marks.STATES)"
    states = subprocess.check_output([sys.executable, "-S", "-c", script], cwd=extensions, text=True).split()
    icons = {path.name for path in tmp_path.glob("icons/hicolor/scalable/emblems/*")}
    assert icons == {f"emblem-cloudverge-{state}.svg" for state in states}


@pytest.mark.parametrize(
    ("typed", "offered"), [("ro,allow_o", "ro,allow_other\n"), ("upl", "-o nospace\nupload=\n")]
)
def test_bash_completes_mount_options_and_waits_for_a_value(installed, typed, offered):
    script = f"""
        source {installed[0]}/bash-completion/completions/cvmount
        compopt() {{ echo "$@"; }}
        COMP_WORDS=(cvmount -o {typed}); COMP_CWORD=2
        _cvmount_completion {BIN}/cvmount
        echo "${{COMPREPLY[@]}}"
    """
    assert subprocess.run(["bash", "-c", script], capture_output=True, text=True).stdout == offered


def test_a_user_learns_that_only_fstab_needs_root(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    words = ["install-helper", "--dir", str(tmp_path / "closed"), "--share", str(tmp_path)]
    assert run(words, installed_verbs()) == 1
    out, err = capsys.readouterr()
    assert out.startswith("manual pages and completions are in")
    assert "only the helpers for /etc/fstab" in err
    assert f"sudo {BIN}/cv install-helper" in err
