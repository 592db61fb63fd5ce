#!/usr/bin/env python3
"""expensive.py [--files N] [--at-once N] [--only WORD]: one user's most expensive requests beside another user's work.

The first user sends one kind of request in a loop. Meanwhile the second opens pages with 50 files and with Markdown, and
saves a file of 64 KiB with fsync in a mount whose only way is the relay.
Each mean time is compared with that without the first user.
The web server's memory is capped (RLIMIT_DATA). Needs root and nftables. Ends with 1 if a limit is missed.
"""

import argparse
import io
import multiprocessing
import os
import re
import resource
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

from checks import Checks, Memory
from PIL import Image

sys.path.insert(0, str(Path(__file__).parents[1]))
from tests.fixtures.oneaddress import PASSWORD, OneAddress

CAP_MIB = 768
RESIDENT_MIB = 512
SLOWER_MAX = 3
ALONE_S = 8
ONCE = ("large COPY", "Undo", "move to a team", "DELETE")  # these use up their input, or the quota
SAVED = os.urandom(64 * 1024)


def fill(top: Path, files: int) -> None:
    """The files of the first user."""
    for folder, count, data in (
        ("large", files, b""),
        ("half", files // 2, b"x" * 100),
        ("tenth", files // 10, b"x"),
        ("some", 1000, b"x"),
    ):
        (top / folder).mkdir()
        for number in range(count):
            (top / folder / f"Photo {number * 7919 % count}.txt").write_bytes(data)
    (top / "slow.md").write_text("![" * 32_000)
    (top / "legacy.txt").write_bytes("Привет ".encode("cp1251") * 40_000)
    (top / "escaped.txt").write_text("&" * 300_000)
    Image.effect_noise((4000, 4000), 50).save(picture := io.BytesIO(), "PNG")
    (top / "noise.png").write_bytes(picture.getvalue())


def requests_in(space: str) -> dict[str, tuple[str, str, str, dict[str, str]]]:
    """The method, address, body and headers of each kind."""
    names = "".join(f"<x:{'p' * 50}{number}/>" for number in range(198))
    propfind = f'<propfind xmlns="DAV:" xmlns:x="x"><prop><getetag/><lockdiscovery/>{names}</prop></propfind>'
    like = "<like><prop><displayname/></prop><literal>%photo%</literal></like>"
    values = "".join(f"<x:p{number}>{'v' * 100}</x:p{number}>" for number in range(990))
    patch = f'<propertyupdate xmlns="DAV:" xmlns:x="x"><set><prop>{values}</prop></set></propertyupdate>'
    return {
        "sorted folder": ("GET", f"/files/{space}/large?sort=name", "", {}),
        "PROPFIND": ("PROPFIND", "/dav/large", "", {"depth": "1"}),
        "PROPFIND, 200 names": ("PROPFIND", "/dav/half", propfind, {"depth": "1"}),
        "zip": ("GET", f"/zip/{space}/half", "", {}),
        "SEARCH": ("SEARCH", "/remote.php/dav/", f'<s xmlns="DAV:"><where>{like * 74}</where></s>', {}),
        "search page": ("GET", "/search?name=photo", "", {}),
        "PROPPATCH": ("PROPPATCH", "/dav/slow.md", patch, {}),
        "form": ("POST", f"/zip/{space}", "&".join(["item=" + "%2541" * 200] * 1000), {}),
        "Markdown": ("GET", f"/files/{space}/slow.md", "", {}),
        "legacy text": ("GET", f"/files/{space}/legacy.txt", "", {}),
        "text": ("GET", f"/files/{space}/escaped.txt", "", {}),
        "thumbnail": ("GET", f"/thumb/{space}/noise.png?size=2048&png=256", "", {}),
        "download": ("GET", f"/raw/{space}/noise.png", "", {}),
        "COPY": ("COPY", "/dav/some", "", {"destination": "/dav/copy-PID"}),
        "large COPY": ("COPY", "/dav/half", "", {"destination": "/dav/large-PID"}),
    }


def prepared_requests(browser, space: str, team: str) -> dict[str, Callable[[], tuple]]:
    """The kinds that need an earlier request."""

    def link(folder: str) -> str:
        page = browser.post(f"/files/{space}/{folder}", data={"do": "link"}).text
        return re.search(r'<a href="[^"]*(/s/[^"]*)"', page)[1]

    def key(do: str, folder: str) -> str:
        return (
            browser.post(f"/files/{space}/{folder}", data={"do": do}).headers["location"].rpartition("=")[2]
        )

    return {
        "visitor's sorted folder": lambda: ("GET", f"{link('large')}?sort=name", "", {}),
        "visitor's zip": lambda: ("GET", f"{link('half')}/zip", "", {}),
        "Undo": lambda: ("POST", f"/files/{space}", f"do=undo&what={key('delete', 'half')}", {}),
        "move to a team": lambda: ("POST", f"/choose/{team}?what={key('choose', 'tenth')}", "do=move", {}),
        "DELETE": lambda: ("DELETE", "/dav/large", "", {}),
    }


def send_until(site: OneAddress, cookies: dict[str, str], request: tuple, end_s: float, answered) -> None:
    """In a process of its own. The last request is finished."""
    method, address, body, headers = request
    headers = {name: value.replace("PID", str(os.getpid())) for name, value in headers.items()}
    with site.browser(cookies=cookies, headers={"origin": site.url} | headers, timeout=1800) as browser:
        while True:
            with browser.stream(method, address, content=body) as answer:
                if answer.status_code != 303 or method != "POST":
                    answer.raise_for_status()
                for _ in answer.iter_raw():
                    pass
            answered.value += 1
            if time.monotonic() >= end_s:
                return


def mean_times(browser, page: str, folder: Path, goes_on) -> list[float]:
    """Of the page and of a save."""
    pages, saves = [], []
    while goes_on():
        began_s = time.monotonic()
        browser.get(page).raise_for_status()
        browser.get(f"{page}/notes.md").raise_for_status()
        pages.append((between_s := time.monotonic()) - began_s)
        with (folder / "saved").open("wb") as file:
            file.write(SAVED)
            file.flush()
            os.fsync(file.fileno())
        saves.append(time.monotonic() - between_s)
        time.sleep(0.05)
    return [statistics.mean(pages), statistics.mean(saves)]


def sign_in(browser, site: OneAddress, user: str) -> str:
    """Returns the number of the space."""
    browser.post(
        "/sign-in", data={"user": user, "password": PASSWORD, "next": "/"}, headers={"origin": site.url}
    )
    return browser.get("/").headers["location"].rpartition("/")[2]


def measure(site: OneAddress, options: argparse.Namespace, checks: Checks) -> None:
    """All kinds, one after the other."""
    first, second = site.newcomer(), site.newcomer()
    fill((filled := first.mount()).path, options.files)
    first.run("cvumount", filled.path)
    mount, pid = second.mount(), site.cluster.server("web")["pid"]
    for name in ("shown", "work", *(f"shown/{number}" for number in range(50))):
        (mount / name).touch() if "/" in name else (mount / name).mkdir()
    (mount / "shown/notes.md").write_text("# Notes")
    mount.sync()
    resource.prlimit(pid, resource.RLIMIT_DATA, (CAP_MIB << 20,) * 2)
    with (
        site.browser(headers={"origin": site.url}, timeout=1800) as greedy,
        site.browser() as browser,
        Memory(pid) as memory,
    ):
        work = browser, f"/files/{sign_in(browser, site, second.name)}/shown", mount / "work"
        browser.get(f"{work[1]}/notes.md")
        first.cv("space", "create", "team")
        space = sign_in(greedy, site, first.name)
        (team,) = set(re.findall(r'href="/files/(\d+)"', greedy.get("/teams").text)) - {space}
        for kind, given in (requests_in(space) | prepared_requests(greedy, space, team)).items():
            if not re.search(options.only, kind):
                continue
            request, loops = given() if callable(given) else given, 1 if kind in ONCE else options.at_once
            began_s, answered = time.monotonic() + ALONE_S, multiprocessing.Value("i")
            alone = mean_times(*work, lambda: time.monotonic() < began_s)
            arguments = site, dict(greedy.cookies), request, 0 if kind in ONCE else began_s + 6, answered
            senders = [
                multiprocessing.get_context("fork").Process(target=send_until, args=arguments)
                for _ in range(loops)
            ]
            for each in senders:
                each.start()
            beside = mean_times(*work, lambda: any(each.is_alive() for each in senders))
            checks.failed |= any(each.exitcode for each in senders)
            checks.note(f"{kind}: one request", (time.monotonic() - began_s) / max(1, answered.value), "s")
            for what, slow, usual in zip(("page", "mount"), beside, alone, strict=True):
                checks.note(
                    f"  the other's {what} ({usual * 1000:.1f} ms alone)", slow / usual, "times", SLOWER_MAX
                )
    checks.note("most memory of the web server", memory.peak_mib, "MiB", RESIDENT_MIB)


def main() -> int:
    """The exit status."""
    parser, checks = argparse.ArgumentParser(description=__doc__), Checks()
    parser.add_argument(
        "--files", type=int, default=100_000, help="in the largest folder; the zip has half as many"
    )
    parser.add_argument("--at-once", type=int, default=1, help="loops of the first user")
    parser.add_argument("--only", default="")
    options = parser.parse_args()
    with OneAddress(proxy="") as site:
        measure(site, options, checks)
    return checks.failed


if __name__ == "__main__":
    sys.exit(main())
