"""What the messages say. Pure. They are plain text, and ``url`` is always the configured address of the page."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, Literal, NamedTuple

RESET_LIFE: Final = timedelta(minutes=30)
CONFIRMATION_LIFE: Final = timedelta(hours=24)

Kind = Literal["test", "confirmation", "invitation", "reset", "security", "notice", "alert"]


class Message(NamedTuple):
    """Each ``kind`` has its own rate limit."""

    kind: Kind
    subject: str
    paragraphs: Sequence[str]

    def __repr__(self) -> str:
        return f"Message({self.kind})"


def confirmation(url: str, user: str, secret: str) -> Message:
    """To an address that a user has entered."""
    paragraphs = (
        f"To get the mail of the account {user} at this address, open this link within 24 hours:",
        f"{url}/email/confirm/{secret}",
        "If this is not your account, ignore this message.",
    )
    return Message("confirmation", "Confirm your e-mail address", paragraphs)


def trial(url: str, user: str, secret: str = "") -> Message:
    """The test message. With a ``secret``, it also confirms the administrator's address."""
    more = confirmation(url, user, secret).paragraphs if secret else ()
    return Message("test", "Test message from CloudVerge", (f"CloudVerge at {url} can send mail.", *more))


def invitation(url: str, by: str, team: str, secret: str, until: datetime | None) -> Message:
    """``team``: "" for none."""
    subject = f"{by} invites you to {f'the team “{team}” on ' if team else ''}CloudVerge"
    paragraphs = (
        f"{subject}, a service for storing and sharing files. Create your account here:",
        f"{url}/sign-up?invite={secret}",
        f"The link works once{f', until {until:%Y-%m-%d %H:%M} UTC' if until else ''}. Do not pass it on.",
    )
    return Message("invitation", subject, paragraphs)


def reset(url: str, user: str, secret: str) -> Message:
    """To a user who has forgotten the password."""
    paragraphs = (
        _user_name(user),
        "To set a new password, open this link within 30 minutes. It works once.",
        f"{url}/reset?secret={secret}",
        "If you did not ask for this, ignore this message. Your password stays as it is.",
    )
    return Message("reset", f"Set a new password for {user}", paragraphs)


def _user_name(user: str) -> str:
    return f"Your user name is “{user}”."


def changed(url: str, user: str, what: str) -> Message:
    """So that the owner of an account notices a thief."""
    paragraphs = (
        f"The {what} of the account {user} at {url} was changed.",
        *([_user_name(user)] if what == "password" else []),
        "If you did not do this, ask your administrator for a new password at once.",
    )
    return Message("security", f"Your {what} was changed", paragraphs)


def distrusted(url: str, user: str) -> Message:
    """To an address that a new password has removed."""
    paragraphs = (
        f"The password of the account {user} was changed. This address was removed from the account, because "
        "anybody who knew the old password could have added it.",
        "To get notices and links for a forgotten password, sign in and add it again:",
        f"{url}/email",
        "If you did not change the password, ask your administrator for a new one at once.",
    )
    return Message("security", "Your password was changed: add your e-mail address again", paragraphs)


def digest(url: str, user: str, sentences: Mapping[int, str]) -> Message:
    """One or more notices, by their ids."""
    subject, link = f"You have {len(sentences)} new notices", f"{url}/notices"
    if len(sentences) == 1:
        ((number, sentence),) = sentences.items()
        subject, link = sentence.removesuffix("."), f"{link}/{number}"
    end = f"This message is for the account {user}. You can turn such messages off at {url}/email"
    return Message("notice", subject, (*sentences.values(), link, end))


def alert(url: str, problems: Sequence[str]) -> Message:
    """To an administrator."""
    end = "You get no further message about a problem while it lasts. The present state is here:"
    return Message("alert", "CloudVerge needs your attention", (*problems, end, f"{url}/admin"))
