"""Reads waiting documents, photos and videos, and gives their words and dates to the metaserver.

The web server has no right to any file. So it works with the sign-in of an owner or editor who uses the page, in a
session that only reads, and takes no lease from any device. It looks for work less and less often after that user's
last request or last file, and stops after an hour. So an idle cluster gets no requests.

``cv search`` ends long before the work does. So it signs in like a browser and lends that device to the indexer, which
signs it out when it stops, or when the command's own device is signed out. Each user has at most one such device.
"""

import math
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

import structlog
import trio
from cachetools import LRUCache
from starlette.types import ASGIApp, Receive, Scope, Send

from cloudverge_client.account.answers import Backlog, DueFile
from cloudverge_client.api.files import Files
from cloudverge_client.api.hosting import MIB, Budgets
from cloudverge_client.waiting import Signal
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import InodeId
from cloudverge_web.devices import BROWSER, KNOWN_MAX, Device, Place
from cloudverge_web.extraction import Extraction, Facts
from cloudverge_web.sandbox import NoSandbox
from cloudverge_web.spaces import FOR_USERS, Spaces
from cloudverge_web.views import may_write

# It keeps the name of the page's sessions, which do not hold up ``cv down``.
READING: Final = replace(FOR_USERS, read_only=True, reuses=False, budgets=Budgets(disk_cache_bytes=16 * MIB))
PAUSE_MIN_S: Final = 4.0
STOP_AFTER_S: Final = 3600.0
WORK_WITHIN_S: Final = (
    3 * 24 * 3600.0
)  # after a request; a file that keeps changing must not keep a sign-in alive
OPEN_TAB_S: Final = 120.0  # the poll of an open tab counts as a request of this age
PRESENT_S: Final = 20.0  # for so long after a request, a user is on the page, and gets more turns
TURN_S: Final = 5.0  # for one space, before the next one
FILE_WITHIN_S: Final = 120.0  # with its download; the parser has a limit on its CPU time
REST: Final = 2.0  # times as long as a file has taken, so that people have two thirds of the time
SIGN_OUT_S: Final = 3.0  # the end of the web server waits for it
# ``cv search`` asks only for these. Its device would replace that of a browser, and end that one's work with itself.
NO_VISITS: Final = ("/context/", "/indexing", "/sign-out")

_log = structlog.get_logger()


def pause_after(unused_s: float) -> float:
    """The time until the next look for work, for a user whose last request or file was so long ago."""
    return max(PAUSE_MIN_S, unused_s / 2) if unused_s < STOP_AFTER_S else math.inf


@dataclass
class _User:
    key: str
    device: Device
    visited_s: float = -math.inf  # the last request
    used_s: float = -math.inf  # the last request or file
    due_s: float = math.inf
    space: int = 0  # that has had the last turn
    sign_out: Callable[[], Awaitable[None]] | None = None  # of a lent device


def _next_of(users: Collection[_User], now_s: float, turn: int) -> _User | None:
    """Users on the page have every second turn to themselves. The other turns go to whoever has waited longest."""
    present = [each for each in users if turn % 2 and each.due_s <= now_s < each.visited_s + PRESENT_S]
    return min(present or users, key=lambda each: each.due_s, default=None)


class Indexer:
    """Reads one file at a time. ``spaces`` are its own, and are opened for ``READING``."""

    def __init__(self, spaces: Spaces, extraction: Extraction) -> None:
        self._spaces, self._extraction = spaces, extraction
        self._users: LRUCache[str, _User] = LRUCache(KNOWN_MAX)
        self._has_news, self._running = Signal(), trio.CancelScope()

    def watching(self, app: ASGIApp) -> ASGIApp:
        """The same application, whose requests tell which users are on the page."""

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            visit = scope.get("state", {}).get("visit")
            if visit and visit.device.key.startswith(BROWSER) and not scope["path"].startswith(NO_VISITS):
                self.note(
                    visit.who.key, visit.device, OPEN_TAB_S if scope["path"].startswith("/watch/") else 0
                )
            await app(scope, receive, send)

        return serve

    def note(self, key: str, device: Device, age_s: float = 0) -> None:
        """The user with this ``Who.key`` has used a browser."""
        user, now_s = self._users.setdefault(key, _User(key, device)), trio.current_time()
        user.device, user.visited_s = device, max(user.visited_s, now_s - age_s)
        user.used_s = max(user.used_s, user.visited_s)
        if (due_s := now_s + pause_after(age_s)) < user.due_s:
            user.due_s = due_s
            self._has_news.notify()

    async def borrow(self, key: str, device: Device, sign_out: Callable[[], Awaitable[None]]) -> None:
        """Work as after a visit, with a device that nobody else uses, and sign it out at the end."""
        key = f"{key}=lent"  # a browser of the same user goes on when this device ends
        earlier = replace(self._users[key]) if key in self._users else None
        self.note(key, device)
        self._users[key].sign_out = sign_out
        if earlier and earlier.device is not device:
            await _give_back(earlier)

    async def run(self) -> None:
        """Work until ``stop``."""
        with self._running:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._spaces.run)
                try:
                    await self._take_turns()
                finally:
                    for user in self._users.values():
                        nursery.start_soon(_give_back, user)

    def stop(self) -> None:
        """Call it before the extraction is closed, or the current file would count as damaged."""
        self._running.cancel()

    async def _take_turns(self) -> None:
        for turn in count():
            user = _next_of(self._users.values(), trio.current_time(), turn)
            if user is None or user.due_s > trio.current_time():
                with trio.move_on_at(user.due_s if user else math.inf):
                    await self._has_news.wait()
                continue
            user.due_s = math.inf
            pause_s = await self._turn(user)
            user.due_s = min(user.due_s, trio.current_time() + pause_s)
            if user.due_s == math.inf:
                await _give_back(user)

    async def _turn(self, user: _User) -> float:
        """Work on the user's next space that has waiting files; returns the pause until the next turn."""
        if trio.current_time() > user.visited_s + WORK_WITHIN_S:
            return math.inf
        device, end_s = user.device, trio.current_time() + TURN_S
        try:
            if user.sign_out and await _has_lost_lender(device):
                return math.inf
            spaces = [each.id for each in await device.people.spaces() if may_write(each)]
            for space in sorted(spaces, key=lambda each: (each <= user.space, each)):
                with suppress(CloudVergeError):  # one space must not block the others
                    backlog = await device.people.backlog(await device.people.ticket(space))
                    if not backlog.is_on or (backlog.files and await self._extraction.trouble()):
                        break
                    if backlog.files:
                        user.space = space
                        await self._read_some(user.key, device, Place(space), backlog)
                        user.used_s = trio.current_time()
                        return 0
                if space == user.space and trio.current_time() > end_s:  # a slow failure has used up the turn
                    break
        except Denied:
            return math.inf
        except (CloudVergeError, NoSandbox) as error:
            _log.info("indexing is put off", reason=str(error))
        except Exception:
            _log.exception("indexing has failed")
        return pause_after(trio.current_time() - user.used_s)

    async def _read_some(self, user: str, device: Device, place: Place, backlog: Backlog) -> None:
        # The cache folders lie beside those of browsers, and are swept with them.
        async with self._spaces.use(f"index={user}", place, device=device) as files:
            end_s = trio.current_time() + TURN_S
            for file in backlog.files:
                if (began_s := trio.current_time()) > end_s:
                    return
                try:
                    facts = await self._facts(files, backlog.seq, file)
                    await _report(
                        device, place, file, "failed" if facts is None else "read", facts or Facts()
                    )
                except CloudVergeError as error:
                    _log.info(
                        "a file is indexed later", space=place.space, ino=file.ino, reason=error.message
                    )
                    if await _report(
                        device, place, file, "unavailable", Facts()
                    ):  # else it was changed or deleted
                        raise
                await trio.sleep(min(TURN_S, REST * (trio.current_time() - began_s)))

    async def _facts(self, files: Files, seq: int, file: DueFile) -> Facts | None:
        with trio.move_on_after(FILE_WITHIN_S):
            await files.catch_up(seq)  # or the words of an earlier version would get the new stamp
            inode = await files.fs.getattr(InodeId(file.ino))
            # Slow storage or a busy machine must not mark the file as damaged.
            return await self._extraction.facts(
                files, f"file.{file.ending}".encode(), inode, within_s=math.inf
            )
        raise Unavailable(Code.UNAVAILABLE, f"the file has not arrived within {FILE_WITHIN_S:.0f} s")


async def _has_lost_lender(device: Device) -> bool:
    """Whether the device that has added this one is revoked or signed out. auth would let this one go on."""
    devices = await device.people.devices()
    lenders = {each.added_by for each in devices if each.current and each.added_by}
    return bool(lenders - {each.id for each in devices if not each.signed_out})


async def _give_back(user: _User) -> None:
    """Sign out a lent device, which would otherwise stay in the user's list for a month."""
    sign_out, user.sign_out = user.sign_out, None
    if sign_out:
        with trio.move_on_after(SIGN_OUT_S) as scope, suppress(OSError):
            scope.shield = True
            await sign_out()


async def _report(device: Device, place: Place, file: DueFile, outcome: str, facts: Facts) -> bool:
    ticket = await device.people.ticket(place.space)
    return await device.people.store_facts(ticket, file, outcome, facts.words, facts.taken_s)
