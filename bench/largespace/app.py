"""A browser and a sync app of the user."""

from urllib.parse import urlsplit
from xml.etree import ElementTree

import httpx

from cloudverge_client.account.clusteraddress import load_cluster
from cloudverge_client.account.credentials import file_in_cluster_folder
from largespace.cluster import USER, WITHIN_S, Cluster

FILES = f"/remote.php/dav/files/{USER}/"
_PROPERTIES = """<d:propfind xmlns:d="DAV:" xmlns:oc="http://owncloud.org/ns"><d:prop><d:resourcetype/>
<d:getlastmodified/><d:getcontentlength/><d:getetag/><oc:size/><oc:id/><oc:fileid/><oc:permissions/><oc:checksums/>
<oc:share-types/></d:prop></d:propfind>"""


def browser(cluster: Cluster) -> httpx.Client:
    """It is signed in."""
    url = cluster.facts["web_url"]
    password = file_in_cluster_folder(cluster.home, load_cluster(cluster.home).cluster, USER).load().password
    headers = {"origin": url, "accept": "text/html"}
    client = httpx.Client(base_url=url, headers=headers, timeout=WITHIN_S, trust_env=False)
    client.post("/sign-in", data={"user": USER, "password": password})
    return client


class SyncApp:
    """Like Nextcloud's client, it remembers the ETag of each folder, and lists a folder only if that has changed."""

    def __init__(self, cluster: Cluster) -> None:
        self._client = httpx.Client(base_url=cluster.facts["web_url"], timeout=WITHIN_S, trust_env=False)
        flow = self._client.post("/index.php/login/v2").json()
        browser(cluster).post(urlsplit(flow["login"]).path)
        granted = self._client.post("/index.php/login/v2/poll", data={"token": flow["poll"]["token"]})
        self._client.auth = USER, granted.json()["appPassword"]
        self._tags: dict[str, str] = {}
        self.files: set[str] = set()

    def is_answered(self) -> bool:
        """Whether the web server runs."""
        try:
            return self._client.get("/status.php").is_success
        except httpx.TransportError:
            return False

    def listed(self, path: str, depth: str = "1") -> dict[str, str]:
        """The ETags of a folder and its contents, by path. The paths of folders end with a slash."""
        answer = self._client.request("PROPFIND", FILES + path, content=_PROPERTIES, headers={"depth": depth})
        return {
            each.findtext("{DAV:}href").removeprefix(FILES): each.findtext(".//{DAV:}getetag")
            for each in ElementTree.fromstring(answer.raise_for_status().content)
        }

    def sync(self, path: str) -> int:
        """Find the files in and below a folder. Returns how many folders it had to list."""
        return self._descend(path, self.listed(path, depth="0")[path])

    def _descend(self, path: str, tag: str) -> int:
        if self._tags.get(path) == tag:
            return 0
        self._tags[path], found = tag, self.listed(path)
        del found[path]
        self.files.update(each for each in found if not each.endswith("/"))
        return 1 + sum(self._descend(each, found[each]) for each in found if each.endswith("/"))
