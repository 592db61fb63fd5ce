"""Hands one message to the SMTP server. Clusters without mail never import the library."""

import asyncio
import ipaddress
import re
import socket
import ssl
from contextlib import closing, suppress
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate, make_msgid
from typing import Final, Literal
from urllib.parse import urlsplit

import msgspec
lazy import aiosmtplib  # a cluster without mail never loads it

from cloudverge_auth.mail.texts import Message
from cloudverge_host import systemcas
from cloudverge_protocol.errors import Code, Refused

WITHIN_S: Final = 20.0  # less than clients wait for auth
# The time limit for mails that no request waits for. RFC 5321, 4.5.3.2, allows a server minutes for each answer. But it
# must stay below five minutes, after which another auth server would send the same notice again.
IN_BACKGROUND_S: Final = 240.0
QUIT_WITHIN_S: Final = 1.0
SUBJECT_CHARS: Final = 150
# The answers of Microsoft 365 if passwords are turned off, and the library's words for a server with only OAuth.
_NO_PASSWORDS: Final = re.compile(
    r"^550 5\.7\.30 |^535 5\.7\.139 .*disabled|^No suitable authentication method"
)

Security = Literal["starttls", "tls", "none"]


class Settings(msgspec.Struct, frozen=True):
    """How to reach the mail server. ``ca``: a certificate (PEM) to trust instead of the system's CAs."""

    host: str
    port: int
    sender: str
    security: Security = "starttls"
    login: str = ""
    password: str = ""
    ca: str = ""

    def __repr__(self) -> str:
        return f"Settings({self.host!r})"


class Unconfirmed(Refused):
    """The mail server may have the whole message, but has neither accepted nor refused it.

    The message may still arrive, so the links in it must stay valid.
    """


def composed(sender: str, to: str, message: Message) -> EmailMessage:
    """The message with its headers."""
    made = EmailMessage()
    made["From"], made["To"] = f"CloudVerge <{sender}>", to
    # Break up "=?", because Python decodes whatever looks like an encoded word of RFC 2047. A file name could use one
    # to put a line break into the header.
    made["Subject"] = _line(message.subject).replace("=?", "= ?")[:SUBJECT_CHARS]
    made["Date"], made["Message-ID"] = formatdate(usegmt=True), make_msgid(domain=sender.partition("@")[2])
    made["Auto-Submitted"] = "auto-generated"  # RFC 3834: no out-of-office replies
    made.set_content("\n\n".join(map(_line, message.paragraphs)), cte="quoted-printable")
    return made


def _line(text: str) -> str:
    return " ".join(text.split())


def greeting_name(url: str) -> str | None:
    """The name for EHLO (RFC 5321, 4.1.3 and 4.1.4), from the address of the page. None: the machine's own name."""
    host = urlsplit(url).hostname or ""
    with suppress(ValueError):
        return f"[IPv6:{host}]" if ipaddress.ip_address(host).version == 6 else f"[{host}]"
    with suppress(UnicodeError):
        return host.rstrip(".").encode("idna").decode() or None
    return None


async def deliver(
    settings: Settings, to: str, message: Message, url: str = "", within_s: float | None = None
) -> None:
    """Send one message. ``url``: the address of the page, for ``greeting_name``.

    Raises Refused(INVALID) or Unconfirmed, with the cause in words for an administrator.
    """
    server, limit_s = f"the mail server {settings.host}:{settings.port}", within_s or WITHIN_S
    is_handed_over = False
    try:
        with closing(await _client(settings, url, limit_s)) as client:
            async with asyncio.timeout(limit_s):
                await client.connect()
                await client.mail(settings.sender)
                await client.rcpt(to)
                content = composed(settings.sender, to, message).as_bytes(policy=SMTP)
                is_handed_over = True
                await client.data(content)
            with suppress(aiosmtplib.SMTPException, OSError):  # the server has accepted the message
                async with asyncio.timeout(QUIT_WITHIN_S):
                    await client.quit()
    except (aiosmtplib.SMTPException, OSError, ValueError) as error:
        if is_handed_over and _reply_code(error) < 400:
            raise Unconfirmed(
                Code.INVALID, f"{server} has not confirmed the message, which may still arrive"
            ) from None
        raise Refused(Code.INVALID, f"{server} {_explained(error)}") from None


async def _client(settings: Settings, url: str, limit_s: float) -> aiosmtplib.SMTP:
    return aiosmtplib.SMTP(
        hostname=settings.host,
        port=settings.port,
        local_hostname=greeting_name(url),
        username=settings.login or None,
        password=settings.password or None,
        timeout=limit_s + 1,  # the library's own limit for each answer must not end the session earlier
        use_tls=settings.security == "tls",
        start_tls=settings.security == "starttls",  # True fails if the server does not offer it
        tls_context=None if settings.security == "none" else await asyncio.to_thread(_trust, settings.ca),
    )


def _trust(ca: str) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=ca) if ca else systemcas.client_context()


def _reply_code(error: Exception) -> int:
    """The code with which the server has answered; 0 or less if there was no valid answer."""
    return error.code if isinstance(error, aiosmtplib.SMTPResponseException) else 0


def _explained(error: Exception) -> str:
    said = (
        f"{error.code} {error.message}" if isinstance(error, aiosmtplib.SMTPResponseException) else str(error)
    )
    said = "".join(filter(str.isprintable, _line(said)))[:300]
    if not said:
        return "has not answered in time: try again later. If that lasts, check its port and --security"
    if 400 <= _reply_code(error) < 500:
        return f"is busy or has a temporary fault ({said}): try again later"
    if _NO_PASSWORDS.search(said):
        return (
            f"accepts no login with a password ({said}): use a relay that needs no login, such as a connector "
            "of Microsoft 365, or another mail server"
        )
    if "AUTH extension is not supported" in said:
        return "offers no login on this connection: leave out --secret-file, or check its port and --security"
    if isinstance(error, aiosmtplib.SMTPAuthenticationError):
        return f"has refused the login ({said}): check --login and its password"
    if isinstance(error, aiosmtplib.SMTPHeloError):
        return f"has refused the name of this server ({said}): check the address in cv up --url"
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
