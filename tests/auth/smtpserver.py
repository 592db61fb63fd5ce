"""A real SMTP server on loopback, which keeps what it gets."""

import asyncio
import email
import email.policy
import re
import ssl
from contextlib import contextmanager

import trustme
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from tests.fixtures.cluster import wait_until

SENDER, SMTP_PASSWORD = "files@example.org", "the password of the mailbox"


class OnAnyPort(Controller):
    def _trigger_server(self):
        self.port = self.server.sockets[0].getsockname()[1]
        super()._trigger_server()


class Mailbox:
    """``settings``: for ``PUT /v1/admin/mail``. ``answer``: to each message, after ``delay_s``; None hangs up."""

    def __init__(self):
        self.messages, self.settings, self.answer = [], {}, "250 OK"
        self.delay_s, self.greeted_as = 0, ""

    async def handle_DATA(self, server, session, envelope):
        if self.answer is None or self.answer.startswith("250"):
            message = email.message_from_bytes(envelope.content, policy=email.policy.default)
            assert envelope.rcpt_tos == [message["To"]]
            self.messages.append(message)
        self.greeted_as = session.host_name
        await asyncio.sleep(self.delay_s)
        if self.answer is None:
            server.transport.abort()
        return self.answer or "250 too late"

    def take(self, to, subject=""):
        """Wait for such a message, and return its text."""

        def found():
            return [each for each in self.messages if each["To"] == to and subject in each["Subject"]]

        wait_until(found, 30, f"{to} gets a message about {subject!r}")
        self.messages.remove(message := found()[0])
        return message.get_content()

    def link(self, to, subject=""):
        return re.search(r"^http\S+", self.take(to, subject), re.MULTILINE)[0]

    def secret(self, to, subject=""):
        return re.split("[/=]", self.link(to, subject))[-1]


def _check_login(server, session, envelope, mechanism, given):
    return AuthResult(success=given == (SENDER.encode(), SMTP_PASSWORD.encode()), handled=False)


@contextmanager
def mailbox(security="starttls", certified="127.0.0.1", port=0):
    """With STARTTLS, it also demands a login."""
    box, ca, tls = Mailbox(), trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(certified).configure_cert(tls)
    options = {"ssl_context": tls} if security == "tls" else {}
    if security == "starttls":
        options = {"tls_context": tls, "auth_required": True, "authenticator": _check_login}
        box.settings = {"login": SENDER, "password": SMTP_PASSWORD}
    server = OnAnyPort(box, "127.0.0.1", port, server_hostname="mailbox", ready_timeout=60, **options)
    server.start()
    box.settings |= {"host": "127.0.0.1", "port": server.port, "sender": SENDER, "security": security}
    box.settings["ca"] = ca.cert_pem.bytes().decode()
    try:
        yield box
    finally:
        server.stop()
