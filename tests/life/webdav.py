"""A sync client that believes tags, as Nextcloud's does: it reads nothing again whose tag it has ever seen there."""

import os
from typing import NamedTuple
from urllib.parse import unquote_to_bytes
from xml.etree import ElementTree

import httpx

ASKED = """<d:propfind xmlns:d="DAV:" xmlns:oc="http://owncloud.org/ns">
<d:prop><d:getetag/><d:resourcetype/><oc:id/></d:prop></d:propfind>"""


class Entry(NamedTuple):
    """``data`` is None for a folder."""

    href: str
    tag: str
    id: str
    data: bytes | None


class App(httpx.Client):
    def __init__(self, url, user, folder):
        # Advancing the clock ends idle connections.
        super().__init__(base_url=url, timeout=60, headers={"connection": "close"})
        self.top = f"/remote.php/dav/files/{user}/{folder}/"
        self._seen = {}

    def synchronize(self, href=""):
        """All entries below a folder."""
        answer = self.request("PROPFIND", href or self.top, headers={"depth": "1"}, content=ASKED)
        _, *listed = ElementTree.fromstring(answer.raise_for_status().content)
        entries = []
        for each in listed:
            key = each.findtext("{*}href"), '"' + each.findtext(".//{*}getetag").strip('"') + '"'
            if key not in self._seen:
                is_dir = each.find(".//{*}collection") is not None
                data = None if is_dir else self.get(key[0]).raise_for_status().content
                below = self.synchronize(key[0]) if is_dir else []
                self._seen[key] = [Entry(*key, each.findtext(".//{*}id"), data), *below]
            entries += self._seen[key]
        assert len({entry.href for entry in entries}) == len(entries), "two files have one address"
        return entries

    def differences(self, tree):
        """What this client has, or lacks, after a sync. Apps have no symlinks."""
        names = [
            (unquote_to_bytes(each.href.removeprefix(self.top)), each.data) for each in self.synchronize()
        ]
        found = [(_portable(name.decode().encode().rstrip(b"/")), data) for name, data in names]
        missing = []
        for path, node in tree.items():
            if not (node.is_file or node.is_dir):  # it could take the entry of a folder with a similar name
                continue
            wanted = _portable(path), node.data if node.is_file else None
            if wanted in found:
                found.remove(wanted)
            else:
                missing.append(wanted)
        both = {"has": found, "lacks": missing}
        return [(word, path, data and data[:14]) for word in both for path, data in both[word]]


def _portable(path):
    """Names beyond ASCII have a form of the server's choice (with ~ if it is cut), and are known by their contents."""
    return os.path.join(*(name if name.isascii() and b"~" not in name else b"?" for name in path.split(b"/")))
