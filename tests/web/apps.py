"""An HTTP client that sends the same requests as Nextcloud's apps."""

import subprocess
from urllib.parse import unquote
from xml.etree import ElementTree

import httpx

PREFIXES = {"d": "DAV:", "oc": "http://owncloud.org/ns", "nc": "http://nextcloud.org/ns"}
DECLARED = " ".join(f'xmlns:{prefix}="{name}"' for prefix, name in PREFIXES.items())


class App(httpx.Client):
    """A new app of a visitor."""

    def __init__(self, visitor, name="an app"):
        self.user, self.password = visitor.name, visitor.new_password(name)
        self.server = str(visitor.base_url).rstrip("/")
        super().__init__(base_url=self.area("files"), auth=(self.user, self.password), timeout=120)

    def area(self, name):
        return f"{self.server}/remote.php/dav/{name}/{self.user}"

    def find(self, path, *names, depth="1"):
        wanted = "".join(f"<{name}/>" for name in names)
        body = f"<d:propfind {DECLARED}><d:prop>{wanted}</d:prop></d:propfind>"
        return self.request("PROPFIND", path, headers={"depth": depth}, content=body)

    def values(self, path, name, depth="1"):
        """One property of a folder and its members, by address."""
        answer = self.find(path, name, depth=depth)
        assert answer.status_code == 207, answer.text
        return {
            self.server + each.findtext("d:href", "", PREFIXES): each.findtext(f".//{name}", "", PREFIXES)
            for each in ElementTree.fromstring(answer.content)
        }

    def value(self, path, name):
        return next(iter(self.values(path, name, "0").values()))

    def members(self, path, name="oc:id"):
        return dict(list(self.values(path, name).items())[1:])

    def names(self, path="/"):
        return sorted(
            unquote(each.rstrip("/").rpartition("/")[2], errors="strict") for each in self.members(path)
        )

    def versions(self, path):
        return self.members(
            f"{self.area('versions')}/versions/{self.value(path, 'oc:fileid')}", "d:getlastmodified"
        )

    def join(self, name, parts, headers):
        """Upload a file in parts; returns the last status."""
        upload = f"{self.area('uploads')}/parts"
        self.request("MKCOL", upload)
        for number, data in parts.items():
            self.put(f"{upload}/{number}", content=data)
        headers = headers | {"destination": f"{self.base_url}{name}"}
        return self.request("MOVE", f"{upload}/.file", headers=headers).status_code

    def synchronize(self, folder):
        """Run Nextcloud's own client once. Returns its log."""
        command = [
            "nextcloudcmd",
            "--non-interactive",
            "-u",
            self.user,
            "-p",
            self.password,
            folder,
            self.server,
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=180)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout + done.stderr
