"""Sets, tests and removes the mail server, for administrators.

Whoever runs that server can read the links in the messages. So each change ends the links for resets and confirmations.
"""

import secrets

import msgspec

from cloudverge_auth import audit, signins
from cloudverge_auth.audit import ACCOUNTS
from cloudverge_auth.mail import addresses, smtp, texts
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_auth.mail.smtp import Settings, Unconfirmed
from cloudverge_auth.signins import Caller
from cloudverge_protocol.errors import Code, Refused
from cloudverge_wire.database import transaction
from cloudverge_wire.listen import is_loopback


async def set_server(mailer: Mailer, caller: Caller, settings: Settings, to: str | None) -> None:
    """Store the settings of a mail server, unless it refuses a test message to the caller.

    If ``to`` is not yet the caller's confirmed address, the test message also has the link that confirms it.
    """
    if not mailer.url:
        raise Refused(
            Code.NOT_SUPPORTED, "messages link to the web page, and this cluster has none: run cv up --web"
        )
    if settings.password and settings.security == "none" and not is_loopback(settings.host):
        raise Refused(
            Code.INVALID, "the password would cross the network unencrypted: use --security starttls or tls"
        )
    confirmed = (await addresses.of_user(mailer.pool, caller.user)).address
    if not (to := to or confirmed):
        raise Refused(Code.INVALID, "the test message needs your own e-mail address: give it with --to")
    secret = "" if to == confirmed else secrets.token_urlsafe(32)
    await mailer.charge("test", to)
    trouble = ""
    try:
        await smtp.deliver(
            settings, to, await mailer.write(caller.user, texts.trial, caller.user_name, secret), mailer.url
        )
    # The server has accepted the login and both addresses, so the settings are stored anyway.
    except Unconfirmed as error:
        trouble = error.message
    async with transaction(mailer.pool) as connected:
        await signins.lock_caller(connected, caller)
        await connected.execute(_SET, msgspec.json.encode(settings).decode(), trouble)
        await connected.execute("delete from mail_links")
        if secret:
            await addresses.keep_link(connected, caller.user, "confirmation", to, secret)
        await audit.record(connected, caller, ACCOUNTS, "mail.set", settings.host)
    if trouble:
        raise Unconfirmed(Code.INVALID, f"{trouble}. The settings are stored: check the mailbox of {to}")


async def send_test(mailer: Mailer, caller: Caller) -> None:
    """Send a test message to the caller's confirmed address. Raises Refused."""
    await mailer.needed()
    if not (to := (await addresses.of_user(mailer.pool, caller.user)).address):
        raise Refused(
            Code.NOT_FOUND, f"your account has no confirmed e-mail address: add one at {mailer.url}/email"
        )
    await mailer.send(to, await mailer.write(caller.user, texts.trial, caller.user_name))


async def switch_off(mailer: Mailer, caller: Caller) -> None:
    """Remove the mail server, and drop mailed links and pending mails. The addresses of the users stay."""
    async with transaction(mailer.pool) as connected:
        if await connected.fetchval("delete from mail_server returning true"):
            await connected.execute(_END_ALL)
            await audit.record(connected, caller, ACCOUNTS, "mail.off", "")


_SET = """
insert into mail_server (settings, trouble) values ($1, $2)
on conflict (one) do update set settings = excluded.settings, trouble = excluded.trouble
"""
_END_ALL = (
    "delete from mail_links; delete from alerts; update notices set mail_at = null where mail_at is not null"
)
