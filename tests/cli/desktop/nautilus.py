"""Real Nautilus with our extension, and the desktop program, on a screen, a bus and a home folder of their own."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

from cloudverge_cli.desktopfiles import write_desktop_files
from tests.fixtures.cluster import PROGRAMS, program, wait_until
from tests.fixtures.sessionbus import running, session_bus

WITHIN_S = 90.0
HANDS = Path(__file__).with_name("hands.py")
WITH_HANDS = (
    "import runpy, sys; runpy.run_path(sys.argv.pop(1)); runpy.run_path(sys.argv.pop(1), run_name='__main__')"
)
# As root, cv autostart would write a unit of this machine, and cv status would list the mounts of other tests.
KEPT_APART = """#!/bin/sh
case "$*" in
autostart*) echo "$@" >"$HOME/autostart" ;;
"status --json") {0} "$@" | python3 -c 'import json; print(json.dumps(json.loads(input()) | dict(mounts=[])))' ;;
*) exec {0} "$@" ;;
esac
"""
OPENED_TYPES = ("x-scheme-handler/http", "x-scheme-handler/https", "inode/directory")


class Files:
    """Calls the functions of ``hands.py`` in Nautilus, or in the desktop program."""

    def __init__(self, home, process, display):
        self._home, self._process, self.display = home, process, display

    def expect_end(self):
        assert self._process.wait(WITHIN_S) == 0

    def ask(self, *request):
        scratch, answer = self._home / "next", self._home / "answer"
        scratch.write_text(json.dumps(request))
        scratch.replace(self._home / "request")
        wait_until(
            lambda: answer.exists() or self._process.poll() is not None, WITHIN_S, "the program answers"
        )
        assert answer.exists(), f"the program ended with {self._process.returncode}"
        told = json.loads(answer.read_text())
        answer.unlink()
        assert "error" not in told, told
        return told["value"]

    def wait_for(self, holds, *request):
        try:
            wait_until(lambda: holds(self.ask(*request)), WITHIN_S, str(request), every_s=0.2)
        except AssertionError as error:
            raise AssertionError(
                f"{error}; the program shows {self.ask('marks')}\n{self.ask('texts')}"
            ) from None

    def expect_marks(self, marks):
        self.wait_for(lambda shown: marks.items() <= shown.items(), "marks")

    def expect_text(self, text):
        self.wait_for(lambda shown: text in shown, "texts")

    def press(self, text):
        self.wait_for(bool, "press", text)

    def fill(self, *texts):
        self.wait_for(bool, "fill", *texts)

    def opened(self):
        """The next address that the desktop was asked to open."""
        wait_until((path := self._home / "opened").exists, WITHIN_S, "an address is opened")
        address = path.read_text()
        path.unlink()
        return address

    def choose(self, name, entry):
        """Nautilus builds its menu a moment after a change, so open it until it has the entry."""

        def is_pressed(entries):
            if entries and not (entry in entries and self.ask("press", entry)):
                return not self.ask("close_menu")
            return bool(entries)

        self.wait_for(is_pressed, "menu", name)


@contextlib.contextmanager
def desktop(home: Path):
    """The environment of a desktop. Its browser and its default file manager only note their address."""
    share = home / ".local/share"
    (share / "applications").mkdir(parents=True, exist_ok=True)
    (home / "open").write_text('printf %s "$1" >"$HOME/opening"; mv "$HOME/opening" "$HOME/opened"')
    (share / "applications/open.desktop").write_text(
        f"[Desktop Entry]\nType=Application\nName=Open\nExec=sh {home}/open %u\n"
    )
    defaults = "".join(f"{kind}=open.desktop\n" for kind in OPENED_TYPES)
    (share / "applications/mimeapps.list").write_text(f"[Default Applications]\n{defaults}")
    screen = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "1000x900x24"]
    with session_bus() as bus, running(screen, stdout=subprocess.PIPE, text=True) as x:
        try:
            yield os.environ | {
                "PATH": os.defpath,  # the embedded Python takes its library from the first python3 there
                "HOME": str(home),
                "XDG_DATA_HOME": str(share),
                "DISPLAY": f":{int(x.stdout.readline())}",
                "DBUS_SESSION_BUS_ADDRESS": bus,
                "DBUS_SYSTEM_BUS_ADDRESS": bus,
                "LC_ALL": "C.UTF-8",
                "GDK_BACKEND": "x11",
                "GDK_DEBUG": "gl-disable",
                "GSK_RENDERER": "cairo",
                "GTK_A11Y": "none",
                "GSETTINGS_BACKEND": "memory",
            }
        finally:
            x.terminate()  # so that it removes its socket
            x.wait(WITHIN_S)


@contextlib.contextmanager
def _operated(command, environment):
    home = Path(environment["HOME"])
    try:
        with (
            (home / "program.log").open("w") as log,
            running(command, env=environment, stdout=log, stderr=log) as process,
        ):
            yield Files(home, process, environment["DISPLAY"])
    finally:
        print(said := (home / "program.log").read_text(errors="replace"))
    assert "Traceback" not in said


@contextlib.contextmanager
def nautilus(home: Path, folder: Path):
    """Install the extension below ``home``, and open ``folder``."""
    share = home / ".local/share"
    program("cv", "install-helper", "--nautilus", "--share", share)
    shutil.copy(HANDS, share / "nautilus-python/extensions")
    with desktop(home) as environment, _operated(["nautilus", folder], environment) as files:
        yield files


def install(environment) -> Path:
    """Write the files of the Debian package below the home folder. Returns their prefix."""
    prefix = Path(environment["HOME"], "usr")
    write_desktop_files(str(prefix), str(prefix / "bin/cv"), str(prefix))
    for name in ("cv", "cvmount", "cvumount"):
        (prefix / "bin" / name).write_text(KEPT_APART.format(shlex.quote(str(PROGRAMS / name))))
        (prefix / "bin" / name).chmod(0o755)
    return prefix


def desktop_program(environment, *arguments):
    """Run ``cloudverge-desktop``."""
    launcher = install(environment) / "bin/cloudverge-desktop"
    return _operated(["/usr/bin/python3", "-IBc", WITH_HANDS, HANDS, launcher, *arguments], environment)
