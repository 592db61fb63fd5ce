"""Runs the background work for mail. While mail is off, it only waits for a notification of the database."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from cloudverge_auth.changes import Changes
from cloudverge_auth.mail import digests
from cloudverge_auth.mail.alerts import LOOK_EVERY_S, Alerts
from cloudverge_auth.mail.health import Probe
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_auth.mail.resets import Requests
from cloudverge_protocol.errors import Refused, Unavailable

GATHER_S: Final = 2.0  # a pause, so that one round handles a burst of changes
AFTER_FAILURE_S: Final = 10.0
WITHOUT_MAIL_S: Final = 86_400.0

log = structlog.get_logger("cloudverge.auth")


class Rounds:
    """Sends notices, alerts and reset links. It needs ``run`` in a background task."""

    def __init__(self, mailer: Mailer, requests: Requests, probe: Probe, changes: Changes) -> None:
        self._mailer, self._requests, self._probe, self._changes = mailer, requests, probe, changes
        self._alerts, self._look_at_s = Alerts(mailer), time.monotonic() + LOOK_EVERY_S

    async def run(self) -> None:
        """Work until cancelled. Reset links have their own task, so they never wait behind notices."""
        await asyncio.gather(_repeat(self._round), _repeat(lambda: self._requests.serve_next(self._mailer)))

    async def _round(self) -> None:
        await asyncio.sleep(GATHER_S)
        count, wait_s = self._changes.count, WITHOUT_MAIL_S
        if await self._mailer.settings():
            if time.monotonic() >= self._look_at_s:
                self._look_at_s = time.monotonic() + LOOK_EVERY_S
                await self._alerts.take(await self._probe.look())
            wait_s = min(await digests.send_due(self._mailer), self._look_at_s - time.monotonic())
        await self._changes.wait(count, wait_s)


async def _repeat(work: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await work()
        except (Refused, Unavailable) as error:  # a rate limit, or a server whose failure is logged elsewhere
            log.debug("mail was not sent", why=error.message)
        except Exception:
            log.exception("the work for mail has failed, and begins again")
            await asyncio.sleep(AFTER_FAILURE_S)
