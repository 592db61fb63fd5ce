"""Hands one message to the SMTP server. Clusters without mail never import the library."""

import asyncio
import re
import socket
import ssl
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from typing import Final, Literal

import msgspec

from cloudverge_auth.mail.texts import Message
from cloudverge_protocol.errors import Code, Refused

WITHIN_S: Final = 20.0  # less than clients wait for auth
SUBJECT_CHARS: Final = 150

Security = Literal["starttls", "tls", "none"]


class Settings(msgspec.Struct, frozen=True):
    """``ca``: PEM, in the place of the system's certificate authorities."""

    host: str
    port: int
    sender: str
    security: Security = "starttls"
    login: str = ""
    password: str = ""
    ca: str = ""

    def __repr__(self) -> str:
        return f"Settings({self.host!r})"


def composed(sender: str, to: str, message: Message) -> EmailMessage:
    """The message with its headers."""
    made = EmailMessage()
    made["From"], made["To"] = f"CloudVerge <{sender}>", to
    # Python decodes what looks like an encoded word. The name of a file could hide a line break in one.
    made["Subject"] = _line(message.subject).replace("=?", "= ?")[:SUBJECT_CHARS]
    made["Date"], made["Message-ID"] = formatdate(usegmt=True), make_msgid(domain=sender.partition("@")[2])
    made["Auto-Submitted"] = "auto-generated"  # RFC 3834: no out-of-office replies
    made.set_content("\n\n".join(map(_line, message.paragraphs)), cte="quoted-printable")
    return made


def _line(text: str) -> str:
    return " ".join(text.split())


async def deliver(settings: Settings, to: str, message: Message) -> None:
    """Raises Refused(INVALID), with the cause in words for an administrator."""
    import aiosmtplib

    try:
        async with asyncio.timeout(WITHIN_S):
            await aiosmtplib.send(
                composed(settings.sender, to, message),
                sender=settings.sender,
                recipients=[to],
                hostname=settings.host,
                port=settings.port,
                local_hostname=settings.sender.partition("@")[2],
                username=settings.login or None,
                password=settings.password or None,
                use_tls=settings.security == "tls",
                start_tls=settings.security == "starttls",  # True fails if the server does not offer it
                tls_context=None
                if settings.security == "none"
                else await asyncio.to_thread(_trust, settings.ca),
            )
    except (aiosmtplib.SMTPException, OSError, ValueError) as error:
        raise Refused(
            Code.INVALID, f"the mail server {settings.host}:{settings.port} {_explained(error)}"
        ) from None


def _trust(ca: str) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=ca or None)


def _explained(error: Exception) -> str:
    import aiosmtplib

    if isinstance(error, aiosmtplib.SMTPRecipientsRefused):
        error = error.recipients[0]
    said = (
        f"{error.code} {error.message}" if isinstance(error, aiosmtplib.SMTPResponseException) else str(error)
    )
    said = "".join(filter(str.isprintable, _line(said)))[:300] or "no answer in time"
    if isinstance(error, aiosmtplib.SMTPAuthenticationError):
        return f"has refused the login ({said}): check --login and its password"
    if isinstance(error, aiosmtplib.SMTPResponseException):
        return f"has refused the message ({said}): check the addresses, and whether it needs a login"
    if "CERTIFICATE_VERIFY_FAILED" in said:
        return (
            f"has a certificate that is not trusted ({said}): check its name, or give its authority with --ca"
        )
    if isinstance(cause := error.__cause__ or error, socket.gaierror):
        return "was not found: check its name"
    if isinstance(error, aiosmtplib.SMTPConnectError) and "[Errno" in str(cause):
        return "cannot be reached: check that it is running, and that its name and port are right"
    said = re.sub(r"\[Errno -?\d+\] ", "", said)
    return f"cannot be used ({said}): check its name, its port and --security"
