"""Mails each problem of the cluster to each administrator once.

A problem counts when two checks in a row have found it, so a restart alarms nobody. It is over when it has been gone
for an hour, so a problem that comes and goes is mailed once, too. The database records who was told, across restarts
and servers.
"""

from collections import deque
from typing import Final

from cloudverge_auth.mail import smtp, texts
from cloudverge_auth.mail.health import Health
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_wire.database import connection

LOOK_EVERY_S: Final = 300.0
LOOKS_UNTIL_OVER: Final = 12


class Alerts:
    """Sends the alerts. Call ``take`` every LOOK_EVERY_S. It writes nothing to the database while nothing changes."""

    def __init__(self, mailer: Mailer) -> None:
        self._mailer = mailer
        self._looks = deque[Health](maxlen=LOOKS_UNTIL_OVER)

    async def take(self, health: Health) -> None:
        """Take the result of a check of the cluster, and mail the problems that are due."""
        before = self._looks[-1].problems if self._looks else {}
        lasting = {key: text for key, text in health.problems.items() if key in before}
        self._looks.append(health)
        async with connection(self._mailer.pool) as connected:
            if sum(each.is_known for each in self._looks) == LOOKS_UNTIL_OVER:
                await connected.execute(_FORGET, [key for each in self._looks for key in each.problems])
            due = await connected.fetch(_CLAIM, list(lasting)) if lasting else []
        for user, address, keys in due:
            message = await self._mailer.write(user, texts.alert, [lasting[key] for key in keys])
            # An alert that the mail server has not confirmed is sent again: a second one is better than none.
            if await self._mailer.tell(address, message, smtp.IN_BACKGROUND_S):
                async with connection(self._mailer.pool) as connected:
                    await connected.execute(_SENT, user, keys)


_FORGET = "delete from alerts where problem <> all($1)"
# Without "not exists", each check would lock the rows of alerts that are sent already, which writes to the disk.
_CLAIM = """
with claimed as (
    insert into alerts as a (user_id, problem, retry_at)
    select r.user_id, p, cluster_time() + interval '15 min' from recipients r, unnest($1::text[]) p
    where r.admin and not exists (select from alerts where user_id = r.user_id and problem = p and retry_at is null)
    order by 1, 2
    on conflict (user_id, problem) do update set retry_at = excluded.retry_at where a.retry_at <= cluster_time()
    returning user_id, problem
)
select user_id, address, array_agg(problem order by problem) from claimed join recipients using (user_id) group by 1, 2
"""
_SENT = "update alerts set retry_at = null where user_id = $1 and problem = any($2)"
