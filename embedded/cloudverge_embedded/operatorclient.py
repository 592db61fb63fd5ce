"""Requests of the operator to the servers of a local cluster, authorized by the join token in its folder."""

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, TypeVar

import httpx
import typer

from cloudverge_embedded.clusterfile import load_report
from cloudverge_embedded.folder import Folder, chosen_folder
from cloudverge_embedded.locks import holder_of
from cloudverge_embedded.settings import Settings, metaserver_names
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable, make_error
from cloudverge_protocol.refusals import read_answer

TIMEOUT_S: Final = 10.0

ClusterFolder = Annotated[
    Path | None, typer.Option("--dir", help="The cluster's folder.", show_default="your data folder")
]

T = TypeVar("T")


def ask(
    folder: Folder, method: str, url: str, reply: type[T], body: object = None, timeout_s: float = TIMEOUT_S
) -> T:
    """The answer of a server. Raises the server's refusal as an error, or Unavailable."""
    headers = {"Authorization": f"Bearer {folder.join_token.read_text().strip()}"}
    trusted = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # trusts nobody; httpx would load all authorities
    if url.startswith("https:"):
        trusted = ssl.create_default_context(cafile=folder.ca_certificate)
    try:
        with httpx.Client(verify=trusted, timeout=timeout_s, trust_env=False) as http:
            answer = http.request(method, url, json=body, headers=headers)
    except httpx.HTTPError as error:
        raise Unavailable(Code.UNREACHABLE, f"{url} cannot be reached: {error}") from None
    try:
        return read_answer(url, answer.status_code, answer.content, reply)
    except CloudVergeError as error:
        if (
            error.code in (Code.INVALID, Code.NO_SPACE) or url in error.message
        ):  # the first are about the request
            raise
        raise make_error(error.code, f"{error.message} ({url} answered {answer.status_code})") from None


class RunningCluster:
    """A running cluster of this machine. Raises Unavailable if there is none."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = chosen_folder(folder)
        settings, report = Settings.load(self._folder), load_report(self._folder)
        if settings is None or report is None or holder_of(self._folder.supervisor_lock) is None:
            raise Unavailable(
                Code.UNAVAILABLE, f"there is no running cluster in {self._folder.root}: start it with cv up"
            )
        self._settings, self._report = settings, report

    def metaserver(self, method: str, path: str, reply: type[T], body: object = None) -> T:
        """The answer of the metaserver; see ``ask``. Further ones of this machine answer questions in its place."""
        try:
            return ask(self._folder, method, f"{self._report['metaserver_url']}/v1/{path}", reply, body)
        except Unavailable:
            for name in metaserver_names(self._settings)[1:] if method == "GET" else ():
                with suppress(Unavailable):
                    return ask(self._folder, method, f"{self._settings.url(name)}/v1/{path}", reply, body)
            raise

    def auth(self, method: str, path: str, reply: type[T], body: object = None) -> T:
        """The answer of auth; see ``ask``."""
        return ask(self._folder, method, f"{self._report['auth_url']}/v1/{path}", reply, body)

    @property
    def settings(self) -> Settings:
        """Those of ``cv up``."""
        return self._settings

    @property
    def own_servers(self) -> dict[str, str]:
        """The names of the servers on this machine, by their frame addresses."""
        found = {name: self._settings.frames(name) for name in self._settings.ports}
        return {frames: name for name, frames in found.items() if frames}
