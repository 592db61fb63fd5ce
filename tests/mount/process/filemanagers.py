"""Real file managers on a screen and a bus of their own, and photos that can be counted on that screen."""

import contextlib
import io
import os
import signal
import subprocess
import sysconfig
import tempfile

from PIL import Image, ImageChops, ImageDraw, ImageGrab

from tests.fixtures.cluster import wait_until
from tests.fixtures.sessionbus import running, session_bus

SCREEN = (1600, 1200)
TUMBLER = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/tumbler-1/tumblerd"
SHRUNK = 4  # times, before the photos are counted


def photo(size=(2300, 1725), colour=(220, 30, 220)):
    """A JPEG with so much noise that it has 3 MB at this size."""
    noise = Image.frombytes("RGB", size, os.urandom(3 * size[0] * size[1]))
    written = io.BytesIO()
    Image.blend(Image.new("RGB", size, colour), noise, 0.25).save(written, "JPEG", quality=96)
    return written.getvalue()


def photos_on(display):
    """How many areas of the screen have the usual colour of ``photo``."""
    red, green, blue = ImageGrab.grab(xdisplay=display).convert("RGB").reduce(SHRUNK).split()
    areas = ImageChops.subtract(ImageChops.darker(red, blue), green).point(lambda value: 255 * (value > 110))
    count = 0
    while (at := areas.tobytes().find(255)) >= 0:
        ImageDraw.floodfill(areas, (at % areas.width, at // areas.width), 0)
        count += 1
    return count


@contextlib.contextmanager
def _with_its_children(command, **options):
    with running(command, start_new_session=True, **options) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def file_manager(name, home, folder):
    """Show ``folder`` in a window that fills the screen. Yields the display."""
    views = home / ".local/share/dolphin/view_properties/global"
    views.mkdir(parents=True, exist_ok=True)
    (views / ".directory").write_text("[Dolphin]\nPreviewsShown=true\nVersion=4\n")
    screen = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "{}x{}x24".format(*SCREEN)]
    with (
        tempfile.TemporaryDirectory(
            prefix="run-", dir="/tmp"
        ) as runtime,  # short enough for Dolphin's sockets
        session_bus() as bus,
        running(screen, stdout=subprocess.PIPE, text=True) as x,
    ):
        environment = {
            "PATH": os.defpath,
            "HOME": str(home),
            "XDG_RUNTIME_DIR": runtime,
            "DISPLAY": f":{int(x.stdout.readline())}",
            "DBUS_SESSION_BUS_ADDRESS": bus,
            "DBUS_SYSTEM_BUS_ADDRESS": bus,
            "LC_ALL": "C.UTF-8",
            "GDK_DEBUG": "gl-disable",
            "GSK_RENDERER": "cairo",
            "GTK_A11Y": "none",
            "NO_AT_BRIDGE": "1",
            "GSETTINGS_BACKEND": "memory",
        }

        def succeeds(*command):
            return not subprocess.run(command, env=environment, capture_output=True, check=False).returncode

        with contextlib.ExitStack() as stack:
            stack.callback(x.wait)
            stack.callback(x.terminate)  # so that it removes its socket
            if name == "thunar":  # this bus starts no services
                stack.enter_context(_with_its_children([TUMBLER], env=environment))
                service = "org.freedesktop.thumbnails.Thumbnailer1"
                assert succeeds("gdbus", "wait", "--session", "--timeout", "60", service)
            stack.enter_context(_with_its_children([name, folder], env=environment))
            window = ("xdotool", "search", "--onlyvisible", "--class", name)
            filling = ("windowmove", "%@", "0", "0", "windowsize", "%@", *map(str, SCREEN))
            wait_until(lambda: succeeds(*window, *filling), 60, f"{name} shows its window", every_s=0.2)
            yield environment["DISPLAY"]
