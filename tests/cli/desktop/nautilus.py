"""Real Nautilus with our extension, on a screen, a bus and a home folder of its own."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path

from tests.fixtures.cluster import program, wait_until
from tests.fixtures.sessionbus import running, session_bus

WITHIN_S = 90.0


class Files:
    """Calls the functions of ``hands.py`` in Nautilus."""

    def __init__(self, home, process, display):
        self._home, self._process, self.display = home, process, display

    def ask(self, *request):
        scratch, answer = self._home / "next", self._home / "answer"
        scratch.write_text(json.dumps(request))
        scratch.replace(self._home / "request")
        wait_until(lambda: answer.exists() or self._process.poll() is not None, WITHIN_S, "Nautilus answers")
        assert answer.exists(), f"Nautilus ended with {self._process.returncode}"
        told = json.loads(answer.read_text())
        answer.unlink()
        assert "error" not in told, told
        return told["value"]

    def wait_for(self, holds, *request):
        try:
            wait_until(lambda: holds(self.ask(*request)), WITHIN_S, str(request), every_s=0.2)
        except AssertionError as error:
            raise AssertionError(
                f"{error}; Nautilus shows {self.ask('marks')}\n{self.ask('texts')}"
            ) from None

    def expect_marks(self, marks):
        self.wait_for(lambda shown: marks.items() <= shown.items(), "marks")

    def expect_text(self, text):
        self.wait_for(lambda shown: text in shown, "texts")

    def press(self, text):
        self.wait_for(bool, "press", text)

    def choose(self, name, entry):
        """Nautilus builds its menu a moment after a change, so open it until it has the entry."""

        def is_pressed(entries):
            if entries and not (entry in entries and self.ask("press", entry)):
                return not self.ask("close_menu")
            return bool(entries)

        self.wait_for(is_pressed, "menu", name)


@contextlib.contextmanager
def nautilus(home: Path, folder: Path):
    """Install the extension below ``home``, and open ``folder``."""
    share, log = home / ".local/share", home / "nautilus.log"
    program("cv", "install-helper", "--nautilus", "--share", share)
    shutil.copy(Path(__file__).with_name("hands.py"), share / "nautilus-python/extensions")
    screen = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "1000x900x24"]
    with session_bus() as bus, running(screen, stdout=subprocess.PIPE, text=True) as x, log.open("w") as file:
        display = f":{int(x.stdout.readline())}"
        environment = os.environ | {
            "PATH": os.defpath,  # the embedded Python takes its library from the first python3 there
            "HOME": str(home),
            "XDG_DATA_HOME": str(share),
            "DISPLAY": display,
            "DBUS_SESSION_BUS_ADDRESS": bus,
            "DBUS_SYSTEM_BUS_ADDRESS": bus,
            "LC_ALL": "C.UTF-8",
            "GDK_BACKEND": "x11",
            "GDK_DEBUG": "gl-disable",
            "GSK_RENDERER": "cairo",
            "GTK_A11Y": "none",
            "GSETTINGS_BACKEND": "memory",
        }
        try:
            with running(["nautilus", folder], env=environment, stdout=file, stderr=file) as process:
                yield Files(home, process, display)
        finally:
            x.terminate()  # so that it removes its socket
            x.wait(WITHIN_S)
            print(said := log.read_text(errors="replace"))
    assert "Traceback" not in said
