#!/usr/bin/env python3
"""web.py [--scale N]: the web server beside a mount of the same cluster.

Uploads and downloads one large file by the routes of the page, lists a folder of 1,000 files, and measures the memory of
the web server: idle, with signed-in users, and with 100 users who list, upload and download at the same time.
Ends with 1 if a limit is missed.
"""

import argparse
import base64
import http.client
import json
import os
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from checks import Checks, Memory, run

PROGRAMS = Path(sys.executable).parent
MIB = 1024 * 1024
PIECE = os.urandom(MIB)
FILES = 1000
USERS = 100
ROUNDS = 3
PASSWORD = "correct horse battery"


class Browser:
    """A signed-in browser with one connection."""

    def __init__(self, url: str, user: str) -> None:
        self.url, self._headers = url, {"origin": url, "accept": "text/html"}
        self._connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=120, blocksize=MIB)
        form = urlencode({"user": user, "password": PASSWORD, "next": "/"})
        answer = self.ask("POST", "/sign-up", form.encode())
        self._headers["cookie"] = answer.headers["set-cookie"].split(";")[0]
        self.home = self.ask("GET", "/").headers["location"]
        self.space = self.home.rpartition("/")[2]
        self.ask("GET", self.home)

    def ask(self, method: str, path: str, body: object = None, **headers: str) -> http.client.HTTPResponse:
        """One request, whose answer is read completely."""
        self._connection.close()  # it may have been idle for too long
        given = self._headers | {name.replace("_", "-"): value for name, value in headers.items()}
        self._connection.request(method, path, body, given)
        answer = self._connection.getresponse()
        self.read_bytes, buffer = 0, bytearray(MIB)
        while count := answer.readinto(buffer):
            self.read_bytes += count
        if answer.status >= 400:
            raise SystemExit(f"{method} {path}: {answer.status}")
        return answer

    def upload(self, name: str, size_mib: int) -> None:
        """Upload random bytes by the tus protocol, in one request."""
        metadata = "path " + base64.b64encode(name.encode()).decode()
        told = {"upload_length": str(size_mib * MIB), "upload_metadata": metadata}
        kind = "application/offset+octet-stream"
        body = (piece() for _ in range(size_mib))
        self.ask(
            "POST",
            f"/upload/{self.space}",
            body,
            content_type=kind,
            content_length=str(size_mib * MIB),
            **told,
        )


def piece() -> bytes:
    """A MiB that has not been stored before. This is several times as fast as new random bytes."""
    return PIECE.translate(os.urandom(256))


def seconds(action: Callable[[], object]) -> float:
    """How long it takes."""
    began_s = time.monotonic()
    action()
    return time.monotonic() - began_s


def write(path: Path, size_mib: int) -> None:
    """Write a file and wait until it is stored."""
    with path.open("wb") as file:
        for _ in range(size_mib):
            file.write(piece())
        os.fsync(file.fileno())


def read(path: Path) -> None:
    """Read a file."""
    with path.open("rb") as file:
        while file.read(MIB):
            pass


def streams(made: Cluster, browser: Browser, checks: Checks, size_mib: int) -> None:
    """One large file, in turns by a mount and by the page. The mount reads without its cache."""
    mounted, paged = ([], []), ([], [])
    for number in range(ROUNDS):
        mounted[0].append(seconds(lambda: write(made.path / f"large-{number}", size_mib)))
        paged[0].append(seconds(lambda: browser.upload(f"large-{number}", size_mib)))
        made.mount_again()
        mounted[1].append(seconds(lambda: read(made.path / f"large-{number}")))
        paged[1].append(seconds(lambda: browser.ask("GET", f"/raw/{browser.space}/large-{number}")))
        assert browser.read_bytes == size_mib * MIB
    for name, by_mount, by_page in (("upload", mounted[0], paged[0]), ("download", mounted[1], paged[1])):
        checks.note(f"{name} by the mount", size_mib / min(by_mount), "MiB/s")
        checks.note(f"{name} by the page", size_mib / min(by_page), "MiB/s")
        checks.note(f"{name}: the mount is faster by", min(by_page) / min(by_mount), "times", 2)


class Cluster:
    """A cluster with a web server and one mount."""

    def __init__(self, work: Path) -> None:
        self.home, self.path, self.cache = work / "cluster", work / "cloud", work / "cache"
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        self.report = json.loads(
            run(PROGRAMS / "cv", "up", "--dir", self.home, "--web", "--restart", "never", "--json")
        )
        self.web_pid = next(each["pid"] for each in self.report["servers"] if each["name"] == "web")
        self.mount()

    def mount(self) -> None:
        """Mount with an empty cache."""
        shutil.rmtree(self.cache, ignore_errors=True)
        run(PROGRAMS / "cvmount", "--cluster", self.home, "--cache-dir", self.cache, self.path)

    def mount_again(self) -> None:
        """Empty the cache."""
        run(PROGRAMS / "cvumount", self.path)
        self.mount()

    def stop(self) -> None:
        """End everything."""
        run(PROGRAMS / "cvumount", self.path)
        run(PROGRAMS / "cv", "down", "--force", "--dir", self.home)
        shutil.rmtree(self.home.parent)


def resident_mib(pid: int) -> float:
    """The memory of a process."""
    return int(re.search(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def crowd(url: str, pid: int, checks: Checks, users: int) -> None:
    """Many users, first silent, then busy."""
    before_mib = resident_mib(pid)
    browsers = [Browser(url, f"user{number}") for number in range(users)]
    checks.note("memory for each signed-in user", (resident_mib(pid) - before_mib) / users, "MiB", 10)

    def work(browser: Browser) -> None:
        for number in range(3):
            browser.upload(f"file-{number}", 20)
            browser.ask("GET", browser.home)
            browser.ask("GET", f"/raw/{browser.space}/file-{number}")

    with Memory(pid) as memory:
        threads = [threading.Thread(target=work, args=(browser,)) for browser in browsers]
        took_s = seconds(lambda: [each.start() for each in threads] and [each.join() for each in threads])
    checks.note(f"{users} users who upload and download at once", 2 * users * 60 / took_s, "MiB/s")
    checks.note("memory meanwhile", memory.peak_mib, "MiB", 1024)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-web"), help="for all files")
    parser.add_argument("--scale", type=float, default=1, help="part of the full size, to try it out")
    options = parser.parse_args()
    checks, made = Checks(), Cluster(options.work)
    try:
        url = made.report["web_url"]
        checks.note("memory without users", resident_mib(made.web_pid), "MiB", 120)
        browser = Browser(url, "ann")
        for number in range(FILES + 1):
            browser.ask("PUT", f"/dav/list/{number}", b"") if number else browser.ask("MKCOL", "/dav/list")
        browser.ask("GET", f"{browser.home}/list")
        listing_s = min(seconds(lambda: browser.ask("GET", f"{browser.home}/list")) for _ in range(5))
        checks.note("listing of 1,000 files", 1000 * listing_s, "ms", 100)
        crowd(url, made.web_pid, checks, int(USERS * min(1, 4 * options.scale)))
        streams(made, browser, checks, int(1024 * options.scale))
    finally:
        made.stop()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
