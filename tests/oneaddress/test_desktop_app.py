"""Nextcloud's desktop app, with its window, on a laptop behind nginx.

The clicks go to places in the window of version 3.7 after fixed pauses, so this needs a quiet machine with that app:
``apt-get install nextcloud-desktop xdotool``, then ``./dev soak tests/oneaddress/test_desktop_app.py``.
"""

import os
import shutil
import subprocess
import time

import pytest
from playwright.sync_api import sync_playwright

from tests.fixtures.cluster import wait_until
from tests.fixtures.needs import needs
from tests.fixtures.oneaddress import PASSWORD, OneAddress, inside
from tests.fixtures.sessionbus import running

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(
        not (shutil.which("nextcloud") and shutil.which("xdotool")), reason="needs the desktop app"
    ),
    *map(needs, ("nginx", "nft", "Xvfb", "chromium")),
]
WITHIN_S = 90  # the app asks for the result of the sign-in every 30 s
DRAWING_S = 3
LOG_IN, TRUST, OK = (400, 441), (188, 586), (672, 616)
SCREEN = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "1000x800x24"]


class Desktop:
    """A home folder and a screen. The browser that the app opens only writes the address into ``opened``."""

    def __init__(self, home, display):
        self.log, self.opened, self.folder = home / "log", home / "opened", home / "Nextcloud"
        self.log.touch()
        (home / "run").mkdir(mode=0o700)
        (home / "xdg-open").write_text('#!/bin/sh\ncd && printf %s "$1" > new && mv new opened\n')
        (home / "xdg-open").chmod(0o755)
        self.environment = {
            "PATH": f"{home}:{os.environ['PATH']}", "HOME": str(home), "LANG": "C.UTF-8", "DISPLAY": display,
            "XDG_RUNTIME_DIR": str(home / "run"), "TMPDIR": str(home / "run"),
        }  # fmt: skip

    def do(self, *words):
        time.sleep(DRAWING_S)
        subprocess.run(["xdotool", *map(str, words)], env=self.environment, check=True)

    def click(self, place):
        self.do("mousemove", *place, "click", 1)

    def wait_for_page(self, number):
        wait_until(lambda: f"page changed to  {number}" in self.log.read_text(), WITHIN_S, f"page {number}")


def allow_in_chromium(site, link, user):
    with inside(site.laptop.enter), sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(ignore_https_errors=True)  # the authority is that of the test
        page.goto(link)
        page.fill("[name=user]", user)
        page.fill("[name=password]", PASSWORD)
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Allow").click()
        page.get_by_text("can use your files now").wait_for()


def sign_in(desktop, site, user):
    desktop.wait_for_page(0)
    desktop.click(LOG_IN)
    desktop.wait_for_page(1)
    desktop.do("type", site.url)
    desktop.do("key", "Return")
    desktop.click(TRUST)
    desktop.click(OK)
    wait_until(desktop.opened.exists, WITHIN_S, "the app opens the page")
    allow_in_chromium(site, desktop.opened.read_text(), user)
    desktop.wait_for_page(6)
    desktop.do("key", "Return")


def test_the_desktop_app_signs_in_through_the_page_and_syncs_both_ways(tmp_path):
    with OneAddress("nginx") as site, running(SCREEN, stdout=subprocess.PIPE) as screen:
        mount = site.person("ann").sign_up().mount()
        (mount / "Ärzte.txt").write_text("from the mount")
        desktop, film = Desktop(tmp_path, f":{int(screen.stdout.readline())}"), os.urandom(25 << 20)
        app = [*site.laptop.enter, "nextcloud", "--logfile", desktop.log, "--logflush"]
        with running(app, env=desktop.environment):
            sign_in(desktop, site, "ann")
            wait_until((desktop.folder / "Ärzte.txt").exists, WITHIN_S, "the app has the file")
            assert (desktop.folder / "Ärzte.txt").read_text() == "from the mount"
            (desktop.folder / "film").write_bytes(film)
            wait_until((mount / "film").exists, WITHIN_S, "the mount has the file of the app")
            assert (mount / "film").read_bytes() == film
        screen.terminate()  # so that it removes its socket
        screen.wait()
