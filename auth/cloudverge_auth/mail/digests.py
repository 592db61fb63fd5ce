"""Mails the notices that are due, in one message for each user.

No text waits in a queue: each attempt reads the address and the rights anew. A server claims notices by setting the
time of their next attempt. So no other server sends them meanwhile, and after a crash they are tried again.
"""

import math
from typing import Final

from cloudverge_auth import notices
from cloudverge_auth.mail import smtp, texts
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import UserId
from cloudverge_wire.database import connection

MAX_ATTEMPTS: Final = 9  # after 5, 10, 20 ... minutes: almost a day
USERS_AT_ONCE: Final = 20


async def send_due(mailer: Mailer) -> float:
    """Mail the notices that are due; returns the seconds until the next ones are."""
    async with connection(mailer.pool) as connected:
        due = await connected.fetch(_DUE, USERS_AT_ONCE)
    for row in due:
        await _send(mailer, row["user_id"])
    async with connection(mailer.pool) as connected:
        wait = await connected.fetchval("select min(mail_at) - cluster_time() from notices")
    return math.inf if wait is None else max(0.0, float(wait.total_seconds()))


async def _send(mailer: Mailer, user: UserId) -> None:
    async with connection(mailer.pool) as connected:
        claimed = [row["id"] for row in await connected.fetch(_CLAIM, user, MAX_ATTEMPTS)]
        to = await connected.fetchrow(_RECIPIENT, user)
    if to and (found := await notices.visible(mailer.pool, user, claimed)):
        message = await mailer.write(user, texts.digest, to["name"], {each.id: each.text for each in found})
        try:
            await mailer.send(to["address"], message, smtp.IN_BACKGROUND_S)
        except smtp.Unconfirmed:
            # Do not retry: the mail may have arrived, and the page shows the notices anyway.
            pass
        except CloudVergeError:
            return
    async with connection(mailer.pool) as connected:
        await connected.execute("update notices set mail_at = null where id = any($1)", claimed)


_DUE = "select user_id from notices where mail_at <= cluster_time() group by user_id order by min(mail_at) limit $1"
_CLAIM = """
update notices set attempts = attempts + 1,
    mail_at = case when attempts + 1 < $2 then cluster_time() + interval '5 min' * 2 ^ attempts end
where user_id = $1 and mail_at <= cluster_time() returning id
"""
_RECIPIENT = "select name, address from recipients where user_id = $1 and wants_notices"
