"""What the messages say. They are plain text in the current language.

``url`` is always the configured address of the page.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, Literal, NamedTuple

from cloudverge_protocol.translation import _, ngettext, translated
from cloudverge_wire.languages import local_time

RESET_LIFE: Final = timedelta(minutes=30)
CONFIRMATION_LIFE: Final = timedelta(hours=24)

Kind = Literal["test", "confirmation", "invitation", "reset", "security", "notice", "alert"]


class Message(NamedTuple):
    """A message without its addresses. Each ``kind`` has its own rate limit."""

    kind: Kind
    subject: str
    paragraphs: Sequence[str]

    def __repr__(self) -> str:
        return f"Message({self.kind})"


def confirmation(url: str, user: str, secret: str) -> Message:
    """The message with the link that confirms an address which a user has entered."""
    paragraphs = (
        _(
            "To get the mail of the account %(user)s at this address, open this link within 24 hours:",
            user=user,
        ),
        f"{url}/email/confirm/{secret}",
        _("If this is not your account, ignore this message."),
    )
    return Message("confirmation", _("Confirm your e-mail address"), paragraphs)


def trial(url: str, user: str, secret: str = "") -> Message:
    """The test message. With a ``secret``, it also confirms the administrator's address."""
    more = confirmation(url, user, secret).paragraphs if secret else ()
    return Message(
        "test", _("Test message from CloudVerge"), (_("CloudVerge at %(url)s can send mail.", url=url), *more)
    )


def invitation(url: str, by: str, team: str, secret: str, until: datetime | None) -> Message:
    """The message with an invitation. ``team``: the team that the new user joins, or ""."""
    subject = (
        _("%(by)s invites you to the team “%(team)s” on CloudVerge", by=by, team=team)
        if team
        else _("%(by)s invites you to CloudVerge", by=by)
    )
    paragraphs = (
        _("%(subject)s, a service for storing and sharing files. Create your account here:", subject=subject),
        f"{url}/sign-up?invite={secret}",
        _("The link works once, until %(time)s. Do not pass it on.", time=local_time(until.isoformat()))
        if until
        else _("The link works once. Do not pass it on."),
    )
    return Message("invitation", subject, paragraphs)


def reset(url: str, user: str, secret: str) -> Message:
    """The message with a link for a user who has forgotten the password."""
    paragraphs = (
        _user_name(user),
        _("To set a new password, open this link within 30 minutes. It works once."),
        f"{url}/reset?secret={secret}",
        _("If you did not ask for this, ignore this message. Your password stays as it is."),
    )
    return Message("reset", _("Set a new password for %(user)s", user=user), paragraphs)


def _user_name(user: str) -> str:
    return _("Your user name is “%(user)s”.", user=user)


def changed(url: str, user: str, what: str) -> Message:
    """The warning that the password or the e-mail address was changed, so that the user notices a thief."""
    advice = _("If you did not do this, ask your administrator for a new password at once.")
    if what == "password":
        fact = _("The password of the account %(user)s at %(url)s was changed.", user=user, url=url)
        return Message("security", _("Your password was changed"), (fact, _user_name(user), advice))
    fact = _("The e-mail address of the account %(user)s at %(url)s was changed.", user=user, url=url)
    return Message("security", _("Your e-mail address was changed"), (fact, advice))


def distrusted(url: str, user: str) -> Message:
    """The message to an address that was removed at a change of the password (``addresses.distrust``)."""
    paragraphs = (
        _(
            "The password of the account %(user)s was changed. This address was removed from the account, "
            "because anybody who knew the old password could have added it.",
            user=user,
        ),
        _("To get notices and links for a forgotten password, sign in and add it again:"),
        f"{url}/email",
        _("If you did not change the password, ask your administrator for a new one at once."),
    )
    return Message("security", _("Your password was changed: add your e-mail address again"), paragraphs)


def digest(url: str, user: str, sentences: Mapping[int, str]) -> Message:
    """The message with one or more notices. ``sentences``: their texts, by their ids."""
    sentences = {number: translated(each) for number, each in sentences.items()}
    subject = ngettext("You have %(num)s new notice", "You have %(num)s new notices", len(sentences))
    link = f"{url}/notices"
    if len(sentences) == 1:
        ((number, sentence),) = sentences.items()
        subject, link = sentence.removesuffix("."), f"{link}/{number}"
    end = _(
        "This message is for the account %(user)s. You can turn such messages off at %(url)s/email",
        user=user,
        url=url,
    )
    return Message("notice", subject, (*sentences.values(), link, end))


def alert(url: str, problems: Sequence[str]) -> Message:
    """The message that tells an administrator of problems of the cluster."""
    end = _("You get no further message about a problem while it lasts. The present state is here:")
    return Message(
        "alert", _("CloudVerge needs your attention"), (*map(translated, problems), end, f"{url}/admin")
    )
