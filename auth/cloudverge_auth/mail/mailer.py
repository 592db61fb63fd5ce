"""Sends messages with the stored settings, within rate limits that hold across all auth servers.

Each kind of message has its own limits. So a flood of notices delays no reset link and no alert.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import asyncpg
import msgspec
import structlog

from cloudverge_auth import loginrate
from cloudverge_auth.loginrate import Rate
from cloudverge_auth.mail import smtp
from cloudverge_auth.mail.smtp import Settings
from cloudverge_auth.mail.texts import Kind, Message
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import UserId
from cloudverge_protocol.translation import using
from cloudverge_wire.database import connection
from cloudverge_wire.languages import language_of

PER_RECIPIENT: Final = Rate(burst=5, interval_s=900.0)
# Test messages have a higher limit, because an administrator may need many attempts to find the right settings.
TESTS_PER_RECIPIENT: Final = Rate(burst=30, interval_s=60.0)
IN_ALL: Final = Rate(burst=500, interval_s=5.0)
_LANGUAGE: Final = "select coalesce(nullif(language, ''), browser_language) from users where id = $1"

log = structlog.get_logger("cloudverge.auth")


class Mailer:
    """Writes and sends messages. ``url``: the configured address of the page."""

    def __init__(self, pool: asyncpg.Pool, url: str) -> None:
        self.pool, self.url = pool, url

    async def settings(self) -> Settings | None:
        """The settings of the mail server; None if mail is off.

        Without a web page it is off, since all messages link there.
        """
        async with connection(self.pool) as connected:
            found = await connected.fetchval("select settings from mail_server")
        return msgspec.json.decode(found, type=Settings) if found and self.url else None

    async def needed(self) -> Settings:
        """The settings of the mail server; raises Refused(NOT_SUPPORTED) if mail is off."""
        if (settings := await self.settings()) is None:
            raise Refused(
                Code.NOT_SUPPORTED,
                "this service sends no mail: an administrator can set it up with cv admin mail set",
            )
        return settings

    async def trouble(self) -> str:
        """Why the last message was not sent; "" if it was."""
        async with connection(self.pool) as connected:
            return await connected.fetchval("select trouble from mail_server") or ""

    async def write[*Details](
        self, user: UserId, text: Callable[[str, *Details], Message], *details: *Details
    ) -> Message:
        """Make a message with ``text``, a function of the module ``texts``, in the language of this user."""
        async with connection(self.pool) as connected:
            code = await connected.fetchval(_LANGUAGE, user)
        with using(language_of(code or "")):
            return text(self.url, *details)

    async def charge(self, kind: Kind, *subjects: str) -> None:
        """Count one message against the rate limits of ``subjects``: its address, and possibly a user.

        Raises Refused(BUSY).
        """
        rate = TESTS_PER_RECIPIENT if kind == "test" else PER_RECIPIENT
        rates = {each.lower(): rate for each in subjects} | {"": IN_ALL}
        await loginrate.charge(self.pool, loginrate.mail_charges(kind, rates))

    async def deliver(self, to: str, message: Message, within_s: float | None = None) -> None:
        """Send a message that has been charged. Raises Refused(NOT_SUPPORTED, INVALID) or Unconfirmed."""
        settings = await self.needed()
        try:
            await smtp.deliver(settings, to, message, self.url, within_s)
        except Refused as error:
            log.warning("a message was not sent", kind=message.kind, why=error.message)
            await self._note(error.message)
            raise
        await self._note("")

    async def send(self, to: str, message: Message, within_s: float | None = None) -> None:
        """Count a message against the rate limits, and deliver it."""
        await self.charge(message.kind, to)
        await self.deliver(to, message, within_s)

    async def tell(self, to: str, message: Message, within_s: float | None = None) -> bool:
        """Like ``send``, but a failure raises nothing; returns whether the mail server has accepted the message."""
        with suppress(CloudVergeError):
            await self.send(to, message, within_s)
            return True
        return False

    async def _note(self, trouble: str) -> None:
        async with connection(self.pool) as connected:
            await connected.execute("update mail_server set trouble = $1 where trouble <> $1", trouble)
