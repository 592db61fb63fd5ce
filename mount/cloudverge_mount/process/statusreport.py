"""The object that ``cv status`` shows, made from the parts of the mount. It changes nothing.

The list of the cluster's servers comes from the metaserver. The mount asks for it only when a user runs ``cv status``.
"""

import os
import ssl
import time
from collections.abc import Collection
from contextlib import aclosing
from typing import Any, Final

import httpx
import trio

from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.metaservers import Metaservers
from cloudverge_client.servers.contact import Contact
from cloudverge_client.servers.httpways import way_to_servers
from cloudverge_client.space.openspace import OpenSpace
from cloudverge_client.space.salvage import saved_before_following
from cloudverge_client.status import (
    MountStatus,
    Problem,
    ProblemKind,
    listed,
    problems,
    problems_in,
)
from cloudverge_client.words.pendingwork import pending_in_words
from cloudverge_mount.process.config import MountConfig
from cloudverge_protocol.errors import CloudVergeError

TIMEOUT_S: Final = 2.0
IN_ALL_S: Final = 4.0  # also for a connection through the relay
FRESH_S: Final = 2.0


def resident_bytes() -> int:
    """The memory this process occupies."""
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def _of_session(space: OpenSpace, pending: str) -> list[Problem]:
    """``pending``: changes that exist on this device only, in words."""
    session = space.session
    if session.trouble or not session.contact.is_away:
        return problems(ProblemKind.OTHER, session.trouble)
    away = Problem(
        ProblemKind.SIGN_IN if space.needs_sign_in else ProblemKind.OFFLINE, _away(session.contact, pending)
    )
    return [*problems(ProblemKind.LOCAL_DISK, session.contact.shortage), away]


def _away(contact: Contact, pending: str) -> str:
    since = time.strftime("%H:%M", time.localtime(contact.away_since))
    only_here = f"{pending} only on this device, to be sent later" if pending else "nothing waits to be sent"
    return f"offline since {since}: {only_here} ({contact.reason})"


def describe(config: MountConfig, space: OpenSpace, partial_chunks: Collection[int] = ()) -> MountStatus:
    """What the session, the journal and the file contents report.

    Reading ahead meets the lost blocks of ``partial_chunks`` also when no file needs them, so that is no problem.
    """
    session, content = space.session, space.content
    status: MountStatus = {
        "pending_files": content.pending_files,
        "pending_bytes": content.pending_bytes,
        "mountpoint": str(config.mountpoint),
        "pid": os.getpid(),
        "lease": session.state,
        "shared_with": [],
        "waits_for": [],
        "is_away": session.contact.is_away,
        "cache_bytes": content.cache_bytes,
        "reused_bytes": content.reused_bytes,
        "rss_bytes": resident_bytes(),
        "used_bytes": session.used_bytes,
        "quota_bytes": session.quota_bytes,
        "is_history_full": session.is_history_full,
        **space.vfs.status(),
    }
    damage = (
        f"storage server {seen.server} returned no good copy of chunk {seen.chunk}: {seen.reason}"
        for seen in content.damage
        if seen.chunk not in partial_chunks
    )
    found = [*_of_session(space, pending_in_words(status)), *problems_in(status)]
    found += problems(ProblemKind.LOCAL_DISK, space.room.trouble if space.room else "")
    found += problems(ProblemKind.OTHER, *saved_before_following(space.folder.path))
    return status | listed([*found, *problems(ProblemKind.OTHER, *damage), *content.problems()])


class ServerList:
    """Remembers the last answer for a moment, and gives none when the metaserver does not answer soon."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._known: list[dict[str, Any]] = []
        self._asked_at = -FRESH_S
        self.partial_chunks = frozenset[int]()  # of this space; the metaserver knows of their lost blocks
        self.health: MountStatus = {"unknown": "the cluster does not name the metaserver's HTTP address"}

    async def get(self, url: str, ticket: Ticket) -> list[dict[str, Any]]:
        """The servers, each with name, state and room; empty if that is not to be had now."""
        if not url or trio.current_time() < self._asked_at + FRESH_S:
            return self._known
        try:
            async with httpx.AsyncClient(
                timeout=TIMEOUT_S,
                verify=self._tls or url.startswith("https:"),
                transport=way_to_servers(self._tls),
                trust_env=False,
            ) as http:
                with trio.fail_after(IN_ALL_S):
                    async with aclosing(Metaservers(lambda: self._tls)) as metaservers:
                        url = await metaservers.choose(url, ticket.further)
                    answer = await http.get(
                        f"{url}/v1/servers", headers={"Authorization": f"Bearer {ticket.ticket}"}
                    )
            told = answer.raise_for_status().json()
            self._known = list(told["servers"])
            self.partial_chunks = frozenset(told.get("partial_chunks", ()))
            self.health = {
                "unknown": "" if told.get("is_known", True) else "not all storage servers have reported yet",
                "has_unreadable_files": told.get("has_unreadable_files", False),
            }
            for key in ("backup", "is_on_one_disk", "problems", "notices"):
                if key in told:
                    self.health[key] = told[key]
        except httpx.HTTPError, trio.TooSlowError, CloudVergeError, ValueError, KeyError, TypeError:
            self._known, self.health = [], {"unknown": "the metaserver did not answer"}
        if not self.health["unknown"]:
            self._asked_at = trio.current_time()
        return self._known
