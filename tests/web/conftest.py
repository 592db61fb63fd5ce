"""One web server for all tests of a worker, and a visitor with an account."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect, sync_playwright

from tests.fixtures.cluster import Cluster
from tests.web.browsing import Visitor, web_server
from tests.web.tour import PATIENCE_MS

expect.set_options(timeout=PATIENCE_MS)

# Chromium's build without a window needs less than half of the CPU time. But screenshots need the viewer for PDF.
HEADLESS = [] if os.environ.get("CLOUDVERGE_TEST_SCREENSHOTS") else ["chromium-headless-shell"]
CHROMIUM = next(
    filter(None, map(shutil.which, [*HEADLESS, "chromium", "chromium-browser", "google-chrome"])), None
)


@pytest.fixture(scope="session")
def web_url(lasting_cluster: Cluster) -> Iterator[str]:
    """The address of the web server."""
    with web_server(lasting_cluster) as url:
        yield url


@pytest.fixture
def ann(cluster: Cluster, web_url: str) -> Iterator[Visitor]:
    """A visitor who has just signed up."""
    with Visitor(web_url) as visitor:
        yield visitor.sign_up()


@pytest.fixture
def bob(cluster: Cluster, web_url: str) -> Iterator[Visitor]:
    """Another visitor with an account."""
    with Visitor(web_url) as visitor:
        yield visitor.sign_up()


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    if CHROMIUM is None:
        pytest.skip("needs chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-background-networking"])


@pytest.fixture
def password(ann: Visitor) -> str:
    """The password of an app of Ann."""
    return ann.new_password()


@pytest.fixture
def synchronize(ann: Visitor, web_url: str, password: str) -> Callable[..., None]:
    """Runs the client of Nextcloud once for a folder. With another password, it is another device."""

    def run(folder: Path, password: str = password) -> None:
        command = [
            "nextcloudcmd",
            "--non-interactive",
            "--silent",
            "-u",
            ann.name,
            "-p",
            password,
            folder,
            web_url,
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]

    return run
