"""Invitations by mail. Only the recipient sees the secret, so signing up with it confirms the address."""

from datetime import datetime

from cloudverge_auth import invites
from cloudverge_auth.mail import texts
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_auth.mail.smtp import Unconfirmed
from cloudverge_auth.signins import Caller, need_proof
from cloudverge_protocol.errors import Refused


async def send(
    mailer: Mailer, caller: Caller, to: str, admin: bool, until: datetime | None, space: int | None
) -> None:
    """Make an invitation and mail it.

    Raises Refused if that fails. The invitation is then revoked, unless the message may still arrive (``Unconfirmed``).
    """
    if admin:
        need_proof(caller)
    await mailer.needed()
    await mailer.charge("invitation", to)
    number, secret = await invites.make(mailer.pool, caller, admin, until, space, to)
    told = await invites.describe(mailer.pool, secret)
    try:
        await mailer.deliver(
            to, await mailer.write(caller.user, texts.invitation, told.by, told.team, secret, until)
        )
    except Unconfirmed as error:
        raise Unconfirmed(
            error.code, f"{error.message}. Invitation {number} stays valid: ask {to} whether it has arrived"
        ) from None
    except Refused:
        await invites.drop_unsent(mailer.pool, number)
        raise
