"""Public links with a password: the form, the cookie, HTTP Basic, wrong passwords, and no secret in a log."""

from collections.abc import Iterator

import pytest
import structlog

from cloudverge_metaserver.publiclinks import filereader as contents
from cloudverge_wire.linkrules import COOKIE
from cloudverge_wire.logging import blank_secrets

pytestmark = [pytest.mark.anyio, pytest.mark.faults]


async def test_a_password_is_asked_for_by_a_form_and_kept_in_a_cookie(browser, share, small):
    data, ino = small
    link = share(ino, password="olé & more")
    page = await browser.get(link)
    assert page.status_code == 200
    assert '<label for="password">' in page.text
    assert "200,000" not in page.text
    assert (await browser.get(f"{link}/file")).status_code == 401
    wrong = await browser.post(link, data={"password": "no"})
    assert wrong.status_code == 403
    assert 'role="alert"' in wrong.text
    right = await browser.post(link, data={"password": "olé & more"})
    assert (right.status_code, right.headers["location"]) == (303, link)
    cookie = right.headers["set-cookie"]
    assert {"HttpOnly", "SameSite=strict", f"Path={link}"} <= {part.strip() for part in cookie.split(";")}
    assert "200,000" in (await browser.get(link)).text
    assert (await browser.get(f"{link}/file")).content == data


async def test_a_cookie_opens_no_other_link(browser, share, small):
    one, other = share(small[1], password="same"), share(small[1], password="same")
    cookie = (await browser.post(one, data={"password": "same"})).cookies[COOKIE]
    browser.cookies.clear()
    headers = {"cookie": f"{COOKIE}={cookie}"}
    assert (await browser.get(f"{one}/file", headers=headers)).status_code == 200
    assert (await browser.get(f"{other}/file", headers=headers)).status_code == 401
    for forged in (cookie[:-2] + "AA", "", "é", "A" * 5000):
        headers = {"cookie": f"{COOKIE}={forged}".encode()}
        assert (await browser.get(f"{one}/file", headers=headers)).status_code == 401


async def test_curl_gives_the_password_by_basic(browser, share, small):
    data, ino = small
    link = share(ino, password="pass:word")
    refused = await browser.get(f"{link}/file", auth=("anybody", "wrong"))
    assert (refused.status_code, refused.headers["www-authenticate"][:5]) == (401, "Basic")
    assert (await browser.get(f"{link}/file", auth=("anybody", "pass:word"))).content == data


async def test_after_too_many_wrong_passwords_one_has_to_wait(browser, auth, share, small):
    link = share(small[1], password="x")
    auth.attempts_left = 1
    assert (await browser.post(link, data={"password": "no"})).status_code == 403
    assert (await browser.post(link, data={"password": "no"})).status_code == 429


async def test_a_strangers_body_is_small(browser, share, small):
    answer = await browser.post(share(small[1]), content=b"password=" + b"x" * 9000)
    assert answer.status_code == 413


@pytest.fixture
def logged_as_in_production() -> Iterator[None]:
    renderers = [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
    before = structlog.get_config()
    structlog.configure(processors=[blank_secrets, *renderers])
    yield
    structlog.configure(**before)


@pytest.mark.usefixtures("logged_as_in_production")
async def test_neither_secret_nor_password_is_logged(
    browser, auth, running, share, small, capfd, caplog, monkeypatch
):
    link = share(small[1], password="the-password")
    await browser.get(link)
    await browser.post(link, data={"password": "the-password-not"})
    await browser.get(f"{link}/file", auth=("", "the-password"))
    auth.away = True
    await browser.get(link)
    auth.away = False

    async def bug(self, space, ino):
        raise RuntimeError("a bug")

    monkeypatch.setattr(contents.Contents, "find", bug)
    assert (await browser.get(f"{link}/file", auth=("", "the-password"))).status_code == 500
    said = "".join(capfd.readouterr()) + caplog.text
    assert link[3:] not in said
    assert "the-password" not in said
    assert "a bug" in said
