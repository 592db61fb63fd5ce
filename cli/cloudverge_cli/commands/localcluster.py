"""The state of a cluster on this machine, for ``cv status``. It needs no mount.

It comes from the files that the supervisor and the daily backup write, and from auth and the metaserver, which are
asked with the cluster's join token.
"""

import json
import os
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, cast
from urllib.parse import urlsplit
lazy import http.client  # only a machine with a cluster needs it

from cloudverge_cli.commands.verdict import problems_of
from cloudverge_client.account.clusteraddress import (
    Endpoints,
    default_cluster_folder,
    load_cluster,
    supervisor_runs,
)
from cloudverge_client.status import MountStatus
from cloudverge_client.words.protection import DAY_S, TOO_OLD_S, backup_state
from cloudverge_host.clusterfolder import DATA_DIR_VARIABLE, REPORT, SUPERVISOR_LOCK
from cloudverge_host.datadisks import lacks_disk, missing_in_words
from cloudverge_host.systemd import lacks_its_data
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.plurals import count_in_words

TIMEOUT_S: Final = 4.0
JOIN_TOKEN: Final = "secrets/join-token"  # noqa: S105  # a path
DAILY_BACKUP: Final = "run/daily-backup.json"  # written by ``cloudverge_embedded.backup.make``


class LocalCluster(NamedTuple):
    """``state``: "running" or "stopped". ``problems``: the most important first. ``backup``: in words.

    ``notices`` are worth knowing, but are no problems.
    """

    folder: str
    state: str
    problems: list[str]
    backup: str = ""
    notices: tuple[str, ...] = ()


def look_at(folder: Path) -> LocalCluster | None:
    """None if the folder has no cluster, or that of another user."""
    try:
        (folder / SUPERVISOR_LOCK).open("rb").close()  # a copy of the addresses alone is no cluster
        report = json.loads((folder / REPORT).read_bytes())
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return None
    except OSError, ValueError:
        report = {}  # ``load_cluster`` says what is wrong
    if not supervisor_runs(folder):
        option = "" if folder == default_cluster_folder() else f" --dir {shlex.quote(str(folder))}"
        return LocalCluster(str(folder), "stopped", [f"it is stopped: start it with cv up{option}"])
    try:
        endpoints = load_cluster(folder)
    except CloudVergeError as error:
        return LocalCluster(str(folder), "running", [error.message])
    told: dict[str, Any] = {}
    problems = [*_servers_down(folder, report), *_health(folder, endpoints, told), *_daily_backup(folder)]
    backup = backup_state(told)
    notices = tuple(told.get("notices", ()))
    return LocalCluster(str(folder), "running", problems, "" if backup.is_problem else backup.text, notices)


def named_but_missing(*, by_environment: bool) -> Iterator[LocalCluster]:
    """The cluster that the environment or a unit names, if its folder has none. Monitoring must notice that."""
    folder = default_cluster_folder()
    if os.access(folder / SUPERVISOR_LOCK, os.R_OK):
        return
    if by_environment and os.environ.get(DATA_DIR_VARIABLE):
        problem = (
            f"it is not there, or belongs to another user: mount its disk, or correct {DATA_DIR_VARIABLE}"
        )
        yield LocalCluster(str(folder), "stopped", [problem])
    elif lacks_its_data(folder):
        problem = (
            "it should start with this machine, but its data is missing: mount its disk, or restore a backup"
        )
        yield LocalCluster(str(folder), "stopped", [problem])


def _servers_down(folder: Path, report: dict[str, Any]) -> Iterator[str]:
    """A server that fails at each start has a pid for a part of the time."""
    without_pid = [each["name"] for each in report.get("servers", []) if each["pid"] is None]
    advice = "run cv up" if report.get("restart") == "never" else "it is restarted automatically"
    for name in dict.fromkeys([*without_pid, *report.get("not_ready", [])]):
        if lacks_disk(folder / name):
            yield missing_in_words(folder / name)
        else:
            yield f"{name} is not running: {advice}; {folder / 'logs' / name}.log has the cause"


def _health(folder: Path, endpoints: Endpoints, told: dict[str, Any]) -> Iterator[str]:
    """Also fills ``told`` with the answer of a metaserver."""
    try:
        _get(endpoints, endpoints.auth_url, "/healthz", dict)
    except CloudVergeError as error:
        yield f"auth does not answer ({error.message}): see its log in {folder / 'logs'}"
    try:
        token = (folder / JOIN_TOKEN).read_text().strip()
        told |= _get(endpoints, endpoints.metaserver_url, "/v1/servers", dict, token)
    except (CloudVergeError, OSError) as error:
        yield f"the metaserver cannot tell its state ({error}): see its log in {folder / 'logs'}"
        told |= _told_by_another(folder, endpoints)
        if not told:
            return
    unknown = "" if told.get("is_known", True) else "not all storage servers have reported yet"
    yield from problems_of(cast("MountStatus", told) | {"degraded": [], "unknown": unknown})


def _told_by_another(folder: Path, endpoints: Endpoints) -> dict[str, Any]:
    """The state from a further metaserver, so that the failure of the first one hides no other problem."""
    with suppress(CloudVergeError, OSError):
        token = (folder / JOIN_TOKEN).read_text().strip()
        for further in _get(endpoints, endpoints.auth_url, "/v1/metaservers", list, token)[1:]:
            with suppress(CloudVergeError):
                return _get(endpoints, further["url"], "/v1/servers", dict, token)
    return {}


def _get[T](endpoints: Endpoints, url: str, path: str, kind: Callable[[Any], T], token: str = "") -> T:
    """The JSON object or list that a server answers. Raises Unavailable."""
    address, tls = urlsplit(url).netloc, endpoints.tls()
    try:
        connection = (
            http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=tls)
            if tls
            else http.client.HTTPConnection(address, timeout=TIMEOUT_S)
        )
        with closing(connection):
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
            answer = connection.getresponse()
            if answer.status != http.client.OK:
                raise Unavailable(Code.UNAVAILABLE, f"HTTP {answer.status}")
            return kind(json.loads(answer.read()))
    except (OSError, ValueError, TypeError, http.client.HTTPException) as error:
        raise Unavailable(Code.UNREACHABLE, str(error)) from None


def _daily_backup(folder: Path) -> Iterator[str]:
    try:
        result = json.loads((folder / DAILY_BACKUP).read_bytes())
    except OSError, ValueError:
        return  # none has been tried yet
    if trouble := result["trouble"]:
        reason = " ".join(trouble.split())
        yield f"the daily backup of the metadata failed, and is tried again every hour: {reason}"
    elif (age_s := time.time() - result["at_s"]) > TOO_OLD_S:
        age = count_in_words(int(age_s // DAY_S), "day")
        yield f"the last daily backup of the metadata is {age} old: see {folder / 'logs' / 'backup.log'}"
