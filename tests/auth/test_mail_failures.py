"""Mail servers that are slow, busy, or accept no passwords. All of them are mocks on loopback."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from cloudverge_auth.mail import smtp, texts
from cloudverge_auth.mail.alerts import Alerts
from cloudverge_auth.mail.health import Health
from cloudverge_protocol.errors import Refused
from tests.auth import test_mail
from tests.auth.conftest import PASSWORD
from tests.auth.test_mail import ANN, BOB, OTHER, URL

pytestmark = [pytest.mark.anyio, pytest.mark.filterwarnings("ignore:Session.login_data")]
site = test_mail.site  # a fixture
SILENT, HANG_UP = "silent", "hang up"
USUAL = {"EHLO": "250-mock\r\n250 AUTH PLAIN", "AUTH": "235 ok", "DATA": "354 go on"}


@asynccontextmanager
async def scripted(**answers):
    """The settings of a server with these answers to commands. ``END`` is the end of the message."""

    async def serve(reader, writer):
        writer.write(b"220 mock\r\n")
        answer = ""
        while line := await (reader.readuntil(b"\r\n.\r\n") if answer[:3] == "354" else reader.readline()):
            answer = (USUAL | answers).get("END" if answer[:3] == "354" else line[:4].decode(), "250 ok")
            if answer == HANG_UP:
                break
            if answer != SILENT:
                writer.write(f"{answer}\r\n".encode())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield smtp.Settings("127.0.0.1", server.sockets[0].getsockname()[1], ANN, "none", "ann", "secret")


async def failure(within_s=30, **answers):
    async with scripted(**answers) as settings:
        try:
            await smtp.deliver(settings, BOB, texts.trial(URL, "bob"), URL, within_s)
        except Refused as error:
            return error
    return None


@pytest.mark.parametrize("answer", [SILENT, HANG_UP, "421 closing"])
async def test_an_accepted_message_is_sent_whatever_follows(answer):
    assert await failure(QUIT=answer) is None


@pytest.mark.parametrize(
    ("answers", "kind"),
    [
        ({"END": SILENT, "within_s": 2}, smtp.Unconfirmed),
        ({"END": HANG_UP}, smtp.Unconfirmed),
        ({"END": "451 later"}, Refused),
        ({"DATA": "554 no"}, Refused),
        ({"RCPT": SILENT, "within_s": 0.2}, Refused),
        ({"RCPT": HANG_UP}, Refused),
    ],
)
async def test_only_a_message_that_the_server_may_have_is_unconfirmed(answers, kind):
    assert type(await failure(**answers)) is kind


@pytest.mark.parametrize(
    ("answers", "advice"),
    [
        ({"AUTH": "550 5.7.30 Basic authentication is not supported"}, "use a relay"),
        ({"AUTH": "535 5.7.139 SmtpClientAuthentication is disabled"}, "use a relay"),
        ({"EHLO": "250-mock\r\n250 AUTH XOAUTH2"}, "use a relay"),
        ({"AUTH": "535 5.7.139 the user credentials were incorrect"}, "check --login"),
        ({"EHLO": "250 mock"}, "leave out --secret-file"),
        ({"EHLO": "550 unknown name", "HELO": "550 unknown name"}, "check the address in cv up --url"),
        *(({step: "454 4.7.0 busy"}, "try again later") for step in ("AUTH", "MAIL", "RCPT", "DATA", "END")),
        ({"RCPT": "550 no such mailbox"}, "check the addresses"),
    ],
)
async def test_each_refusal_gets_advice_that_can_help(answers, advice):
    assert (await failure(**answers)).message.rpartition(": ")[2].startswith(advice)


@pytest.mark.parametrize(
    ("url", "name"),
    [
        ("https://Files.example.org.:8443", "files.example.org"),
        ("https://bücher.example", "xn--bcher-kva.example"),
        ("http://192.0.2.1:7423", "[192.0.2.1]"),
        ("https://[2001:db8::1]:7423", "[IPv6:2001:db8::1]"),
        ("", None),
    ],
)
def test_the_greeting_has_a_valid_form_of_the_host_of_the_page(url, name):
    assert smtp.greeting_name(url) == name


async def test_the_greeting_names_this_server_and_not_the_domain_of_the_sender(site):
    assert site.box.greeted_as == "files.example"
    await site.ann.do("PUT", "/v1/admin/mail", **site.box.settings)
    assert site.box.greeted_as == "files.example"


async def is_valid(site, secret):
    return (await site.auth.post("/v1/reset/look", secret=secret)).status_code == 200


async def test_a_reset_link_ends_only_when_the_mail_server_has_accepted_a_newer_one(site):
    first = await site.reset_link()
    site.box.answer = "451 try later"
    await site.forget()
    assert await is_valid(site, first)
    assert await site.auth.sql("select count(*) from mail_links") == 1
    site.box.answer = "250 OK"
    second = await site.reset_link()
    site.box.answer = None
    third = await site.reset_link()
    assert [await is_valid(site, each) for each in (first, second, third)] == [False, True, True]
    assert [await site.reset(each) for each in (third, second)] == [200, 404]


async def test_the_link_of_an_unconfirmed_message_works_and_its_sender_is_told(site):
    site.box.answer = None
    assert "stays valid" in (await site.ann.ask("POST", "/v1/admin/mail/invites", address=OTHER)).text
    made = await site.auth.post("/v1/signup", user="cy", password=PASSWORD, invite=site.box.secret(OTHER))
    assert made.is_success
    assert "if it arrives" in (await site.bob.ask("PUT", "/v1/email", address=OTHER)).text
    await site.bob.do("POST", "/v1/email/confirm", secret=site.box.secret(OTHER, "Confirm"))
    assert "are stored" in (await site.ann.ask("PUT", "/v1/admin/mail", **site.box.settings, to=OTHER)).text
    assert "has not confirmed" in (await site.ann.get("/v1/admin/mail"))["trouble"]
    await site.ann.do("POST", "/v1/email/confirm", secret=site.box.secret(OTHER, "Test"))


async def test_an_unconfirmed_notice_is_not_mailed_again(site):
    site.box.answer = None
    await site.share()
    assert [len(await site.mail_notices()) for _ in range(2)] == [1, 0]


async def test_mail_in_the_background_waits_longer_than_a_request(site, monkeypatch):
    monkeypatch.setattr(smtp, "WITHIN_S", 0.05)
    site.box.delay_s, alerts = 0.2, Alerts(site.mailer)
    await site.share()
    for send in (site.mail_notices, site.forget, *[lambda: alerts.take(Health({"disk": "It is full."}))] * 2):
        await send()
        assert await site.mailer.trouble() == ""
    assert [each["To"] for each in site.box.messages] == [BOB, BOB, ANN]
