"""An HTTP client that sends the same requests as a browser."""

import base64
import html
import io
import json
import re
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
from PIL import Image

from cloudverge_client.account.credentials import Credentials, file_in_cluster_folder
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import Cluster, Mount, wait_until


@contextmanager
def web_server(
    cluster: Cluster, *options: object, kept: Path | None = None, kill: bool = False, setup: str = ""
) -> Iterator[str]:
    """A web server for this cluster; gives its URL. ``kept``: its data folder. ``kill``: it ends with SIGKILL.

    ``setup``: Python code that its process runs first.
    """
    script = f"{setup}\nimport runpy; runpy.run_module('cloudverge_web', run_name='__main__')"
    start = ("-c", script) if setup else ("-m", "cloudverge_web")
    with tempfile.TemporaryDirectory(prefix="cv-web-", dir="/tmp") as home:
        home, folder = Path(home), kept or home
        log, ready = home / "web.log", home / "ready"
        with log.open("w") as output:
            process = subprocess.Popen(
                [sys.executable, *start, "--data-dir", folder, "--ready-file", ready,
                 "--auth-url", cluster.report["auth_url"],
                 "--join-token-file", cluster.home / "secrets" / "join-token", *map(str, options)],
                stderr=output,
            )  # fmt: skip
        try:
            wait_until(ready.exists, 30, "the web server is ready")
            yield json.loads(ready.read_text())["http"]
        finally:
            process.kill() if kill else process.terminate()
            process.wait(20)
            print(log.read_text()[-3000:])


def mount_of(cluster: Cluster, user: str, *words: str) -> Mount:
    """Mount the space of a user who has signed up on the page."""
    known = Credentials(cluster.report["cluster"], user, password=PASSWORD)
    file_in_cluster_folder(cluster.home, known.cluster, user).save(known)
    return cluster.mount(*words, user=user)


class Visitor(httpx.Client):
    """A browser with cookies. It follows redirects, and names its page in ``Origin``."""

    def __init__(self, url: str, name: str = "") -> None:
        super().__init__(
            base_url=url, timeout=30, follow_redirects=True, headers={"origin": url, "accept": "text/html"}
        )
        self.name = name or f"visitor-{secrets.token_hex(4)}"
        self.home = ""  # the address of the first space, such as /files/7

    def sign_up(self) -> Visitor:
        """Create an account."""
        answer = self.post("/sign-up", data={"user": self.name, "password": PASSWORD, "next": "/"})
        assert answer.status_code == 200, answer.text
        self.home = answer.url.path
        return self

    @property
    def space(self) -> str:
        """The number of the first space."""
        return self.home.removeprefix("/files/")

    def upload(self, path: str, data: bytes, **told: str) -> httpx.Response:
        """Upload a file in one request."""
        headers = tus_headers(path, len(data), **told) | {"content-type": "application/offset+octet-stream"}
        return self.post(f"/upload/{self.space}", content=data, headers=headers)

    def do(self, action: str, path: str = "", **fields: Any) -> httpx.Response:
        """Send a form of the page at ``path``."""
        return self.post(f"{self.home}/{path}".rstrip("/"), data={"do": action, **fields})

    def new_password(self, app: str = "an app") -> str:
        """The password of a new app."""
        page = self.post("/devices", data={"name": app}).text
        return page.split(f"The password of {app} is <code>")[1].split("<")[0]

    def share(self, path: str, to: str, **fields: str) -> None:
        """Share a folder with a user."""
        assert self.do("share", path, to=to, **fields).status_code == 200

    def link(self, path: str, **fields: str) -> str:
        """The address of a new public link."""
        return re.search(r'<a href="([^"]*/[ls]/[^"]*)"', self.do("link", path, **fields).text)[1]

    def enter(self, name: str) -> Visitor:
        """Go on in the space or shared folder with this name in the sidebar."""
        name = "My files" if name == self.name else name
        wanted = re.compile(rf'href="(/files/g?\d+)"[^>]*><svg[^>]*><use[^>]*></svg><span>{re.escape(name)}<')
        wait_until(lambda: wanted.search(self.get("/teams").text), 15, f"{name} is in the sidebar")
        self.home = wanted.search(self.get("/teams").text)[1]
        return self

    def trash(self) -> dict[str, str]:
        """The keys of the deleted items, by their paths."""
        page = self.get(f"/trash/{self.space}").text
        found = {}
        for key, path in re.findall(r'name="item" value="([^"]*)" aria-label="Select ([^"]*)"', page):
            found.setdefault(path, key)  # of several with one path, the newest
        return found

    def versions(self, path: str) -> list[str]:
        """The numbers of the earlier versions of a file, the newest first."""
        return re.findall(r'item=(\d+)" download', self.get(f"{self.home}/{path}").text)

    def listed(self, path: str = "") -> list[str]:
        """The names on the page of a folder."""
        answer = self.get(f"{self.home}/{path}".rstrip("/"))
        assert answer.status_code == 200, answer.text
        return [
            html.unescape(name)
            for name in re.findall(r'name="item" [^>]* aria-label="Select ([^"]*)"', answer.text)
        ]

    def read(self, path: str, **headers: str) -> httpx.Response:
        """The contents of a file."""
        return self.get(f"/raw/{self.space}/{path}", headers=headers)


def tus_headers(path: str, length: int, **told: str) -> dict[str, str]:
    """The headers that begin an upload."""
    values = ",".join(
        f"{key} {base64.b64encode(value.encode()).decode()}" for key, value in ({"path": path} | told).items()
    )
    return {"tus-resumable": "1.0.0", "upload-length": str(length), "upload-metadata": values}


def picture(kind: str = "JPEG", size: tuple[int, int] = (600, 400), colour: object = "teal") -> bytes:
    """A file with a plain picture."""
    written = io.BytesIO()
    Image.new("RGB", size, colour).save(written, kind)
    return written.getvalue()


def contents(folder: Path) -> dict[str, bytes]:
    """All files below a folder, without those of the client itself."""
    files = [path for path in folder.rglob("*") if path.is_file() and not path.name.startswith(".")]
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}
