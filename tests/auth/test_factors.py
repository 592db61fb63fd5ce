"""Codes of an authenticator app, recovery codes, the fresh proof, and ``cv login --browser``."""

import asyncio
import time

import pyotp
import pytest

from cloudverge_auth import factors, loginrate, passkeys, signins
from cloudverge_auth.loginrate import Rate
from tests.auth.conftest import PASSWORD, User

pytestmark = pytest.mark.anyio


async def enable(auth, user):
    """Returns the app and the recovery codes. The present code is free again afterwards."""
    app = pyotp.TOTP((await user.do("POST", "/v1/factors/totp/begin"))["secret"])
    codes = (await user.do("POST", "/v1/factors/totp", code=app.now()))["recovery_codes"]
    await auth.sql("update totp set last_step = 0")
    return app, codes


def log_in(auth, code="", password=PASSWORD, user="ann"):
    return auth.post("/v1/login", user=user, password=password, device="desk", code=code)


def wrong_code(app):
    return next(
        code for code in ("000000", "111111", "222222", "333333") if not app.verify(code, valid_window=2)
    )


async def age(auth):
    await auth.sql("update families set proved_at = proved_at - interval '301 s'")


def test_a_code_counts_in_its_step_and_the_two_beside_it():
    secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"  # RFC 6238: 081804 at 1111111109
    found = [factors.step_of(secret, "081 804", 1111111109 + 30 * late) for late in (-2, -1, 0, 1, 2)]
    assert found == [0, 37037036, 37037036, 37037036, 0]
    assert factors.step_of(secret, "é", 1111111109) == 0


@pytest.mark.parametrize(
    ("page", "origin"),
    [
        ("https://files.example.org:443", "https://files.example.org"),
        ("https://files.example.org:7424", "https://files.example.org:7424"),
        ("http://127.0.0.1:7424", "http://localhost:7424"),
        ("https://192.0.2.1:7424", ""),
        ("http://nas:7424", ""),
        ("", ""),
    ],
)
def test_passkeys_are_offered_only_where_browsers_allow_them(page, origin):
    assert passkeys.origin_of(page) == origin


async def test_an_account_without_an_app_is_asked_for_its_passkey(auth):
    await auth.sign_up()
    await auth.sql(
        "insert into passkeys (user_id, name, credential, public_key, sign_count) "
        "select id, 'key', '', '', 0 from users"
    )
    answer = await log_in(auth)
    assert (answer.status_code, answer.json()["code"]) == (401, "NEEDS_PASSKEY")


async def test_an_app_counts_only_once_a_code_has_confirmed_it(auth):
    ann = await auth.sign_up()
    app = pyotp.parse_uri((await ann.do("POST", "/v1/factors/totp/begin"))["uri"])
    assert (await ann.ask("POST", "/v1/factors/totp", code=wrong_code(app))).status_code == 403
    assert (await log_in(auth)).status_code == 200
    code = app.now()
    assert len((await ann.do("POST", "/v1/factors/totp", code=code))["recovery_codes"]) == 10
    assert (await log_in(auth)).json()["code"] == "NEEDS_CODE"
    assert (await log_in(auth, wrong_code(app))).json()["code"] == "WRONG_CODE"
    assert (await log_in(auth, code)).status_code == 401, "the confirmation has used it"
    assert (await log_in(auth, app.at(time.time() + 30))).status_code == 200
    assert await ann.is_in()


async def test_a_wrong_password_tells_nothing_of_the_factor_and_uses_no_code(auth):
    app, _ = await enable(auth, await auth.sign_up())
    code = app.now()
    assert (await log_in(auth, code, "a wrong password")).json()[
        "message"
    ] == "user name or password is wrong"
    assert (await log_in(auth, code)).status_code == 200


@pytest.mark.parametrize("kind", ["app", "recovery"])
async def test_a_code_that_is_used_twice_at_once_works_once(auth, kind):
    app, codes = await enable(auth, await auth.sign_up())
    code = app.now() if kind == "app" else codes[3].upper().replace("-", " ")
    answers = await asyncio.gather(*(log_in(auth, code) for _ in range(4)))
    assert sorted(each.status_code for each in answers) == [200, 401, 401, 401]


async def test_codes_cannot_be_guessed_but_a_guesser_does_not_block_the_recovery_codes(auth, monkeypatch):
    app, codes = await enable(auth, await auth.sign_up())
    monkeypatch.setattr(loginrate, "PER_PAIR", Rate(1000, 1.0))  # as if from many addresses
    assert [(await log_in(auth, wrong_code(app))).status_code for _ in range(11)] == [401] * 10 + [429]
    assert (await log_in(auth, app.now())).status_code == 429
    assert (await log_in(auth, codes[0])).status_code == 200


async def test_a_right_password_without_its_code_is_not_refunded(auth, monkeypatch):
    await enable(auth, await auth.sign_up())
    monkeypatch.setattr(loginrate, "PER_PAIR", Rate(3, 600.0))
    assert [(await log_in(auth)).status_code for _ in range(4)] == [401, 401, 401, 429]


async def test_new_recovery_codes_replace_the_old_ones_and_none_is_stored_readably(auth):
    ann = await auth.sign_up()
    _, old = await enable(auth, ann)
    new = (await ann.do("POST", "/v1/factors/recovery-codes"))["recovery_codes"]
    assert {len(bytes.fromhex(factors.plain(code))) for code in new} == {16}
    stored = await auth.sql("select string_agg(r::text, '') from recovery_codes r")
    assert not any(factors.plain(code) in stored for code in new)
    assert [(await log_in(auth, code)).status_code for code in (old[0], new[0])] == [401, 200]
    assert (await ann.get("/v1/factors"))["recovery_codes"] == 9


async def test_an_old_sign_in_changes_no_factor_and_cannot_make_itself_fresh(auth):
    ann = await auth.sign_up()
    app, _ = await enable(auth, ann)
    await age(auth)
    ann.take((await auth.post("/v1/refresh", refresh_token=ann.refresh)).json())
    child = User(auth.http, await ann.do("POST", "/v1/devices", name="browser"), "ann")
    for user in (ann, child):
        for method, path, body in (
            ("POST", "/v1/factors/totp/begin", {}),
            ("DELETE", "/v1/factors/totp", {}),
            ("POST", "/v1/factors/recovery-codes", {}),
            ("POST", "/v1/factors/passkeys/begin", {}),
            ("POST", "/v1/devices", {"name": "app", "is_app": True}),
            ("POST", "/v1/devices/waiting", {"code": "BCDF-GHJK"}),
        ):
            assert (await user.ask(method, path, **body)).json()["code"] == "NEEDS_PROOF", path
    fresh = User(auth.http, (await log_in(auth, app.now())).json(), "ann")
    await fresh.do("DELETE", "/v1/factors/totp")
    assert (await log_in(auth)).status_code == 200
    assert await auth.sql("select count(*) from recovery_codes") == 0


async def test_a_sign_in_becomes_fresh_only_by_a_new_one_of_its_device_and_keeps_its_tokens(auth):
    ann = await auth.sign_up()
    await age(auth)
    copy = (await ann.do("POST", "/v1/devices", name="laptop"))["access_token"]
    assert (await ann.ask("POST", "/v1/proof", access_token=copy)).status_code == 403
    for other in (ann, await auth.sign_up("bob")):
        assert (await ann.ask("POST", "/v1/proof", access_token=other.access)).status_code == 403
    assert not (await ann.get("/v1/factors"))["is_proved"]
    fresh = await auth.log_in()
    await ann.do("POST", "/v1/proof", access_token=fresh.access)
    assert (await ann.get("/v1/factors"))["is_proved"]
    assert not await fresh.is_in()
    assert (await auth.post("/v1/refresh", refresh_token=ann.refresh)).status_code == 200


async def test_an_account_without_a_factor_needs_no_proof_for_an_app(auth):
    ann = await auth.sign_up()
    await age(auth)
    assert (await ann.ask("POST", "/v1/devices", name="app", is_app=True)).status_code == 201


async def test_a_required_factor_is_set_up_at_the_next_sign_in_and_cannot_be_removed(auth):
    boss, ann = await auth.sign_up("boss"), await auth.sign_up()
    await auth.make_admin(boss)
    await boss.do("PUT", "/v1/admin/factors", is_required=True)
    assert await boss.get("/v1/admin/factors") == {"is_required": True, "without": ["ann", "boss"]}
    assert await ann.is_in()
    assert (await log_in(auth)).json()["code"] == "NEEDS_ENROLMENT"
    assert (await auth.post("/v1/login/totp", user="ann", password="a wrong password")).status_code == 401
    app = pyotp.TOTP((await auth.post("/v1/login/totp", user="ann", password=PASSWORD)).json()["secret"])
    assert (await log_in(auth, wrong_code(app))).status_code == 401
    assert len((await log_in(auth, app.now())).json()["recovery_codes"]) == 10
    assert (await auth.post("/v1/login/totp", user="ann", password=PASSWORD)).status_code == 403
    assert "last second factor" in (await ann.ask("DELETE", "/v1/factors/totp")).json()["message"]
    new = await auth.post("/v1/signup", user="cat", password=PASSWORD)
    assert "requires a second factor" in new.json()["message"]
    assert (await boss.get("/v1/admin/factors"))["without"] == ["boss", "cat"]


async def test_a_new_password_leaves_the_factor_and_only_a_reset_removes_it(auth):
    boss = await auth.sign_up("boss")
    await auth.make_admin(boss)
    await enable(auth, await auth.sign_up())
    await boss.do("PUT", "/v1/admin/users/ann/password", new=PASSWORD)
    assert (await log_in(auth)).status_code == 401
    await boss.do("DELETE", "/v1/admin/users/ann/factors")
    assert (await log_in(auth)).status_code == 200
    assert "factor.reset" in [each["action"] for each in (await boss.get("/v1/admin/log"))["entries"]]


async def test_a_device_is_signed_in_once_after_a_user_has_typed_its_code(auth, start_auth):
    assert "no web page" in (await auth.post("/v1/login/browser/begin", device="server")).json()["message"]
    auth = await start_auth(web_url="https://files.example")
    ann, begun = await auth.sign_up(), (await auth.post("/v1/login/browser/begin", device="server")).json()
    assert (await ann.ask("POST", "/v1/devices/waiting", code="AAAA-AAAA", agree=True)).status_code == 404
    assert (await ann.do("POST", "/v1/devices/waiting", code=begun["code"]))["device"] == "server"
    assert (await auth.post("/v1/login/browser", token=begun["token"])).json() == {"signed_in": None}
    await ann.do("POST", "/v1/devices/waiting", code=begun["code"].lower().replace("-", " "), agree=True)
    assert (await auth.post("/v1/login/browser", token=begun["code"])).status_code == 404
    made = (await auth.post("/v1/login/browser", token=begun["token"])).json()["signed_in"]
    assert (await User(auth.http, made, "ann").get("/v1/whoami"))["device"] == "server"
    assert (await auth.post("/v1/login/browser", token=begun["token"])).status_code == 404
    late = (await auth.post("/v1/login/browser/begin", device="late")).json()
    await auth.sql("update steps set until = now()")
    assert (await ann.ask("POST", "/v1/devices/waiting", code=late["code"], agree=True)).status_code == 404


async def test_devices_above_the_limit_stay_and_only_new_ones_are_refused(auth, monkeypatch):
    ann = await auth.sign_up()
    others = [await auth.log_in(device=name) for name in ("b", "c")]
    monkeypatch.setattr(signins, "MAX_DEVICES", 2)
    assert "the maximum" in (await log_in(auth)).json()["message"]
    assert await (await auth.log_in(device="b")).is_in()
    assert await others[1].is_in()
    await ann.do("POST", "/v1/logout/others")
    assert not await others[1].is_in()
    assert (await log_in(auth)).status_code == 200


async def test_a_user_who_floods_the_log_is_slowed_and_no_line_is_lost(auth, monkeypatch):
    ann, bob = await auth.sign_up(), await auth.sign_up("bob")
    await auth.make_admin(bob)
    before = (await bob.get("/v1/admin/log"))["entries"]
    await auth.sql("delete from login_rate")
    monkeypatch.setattr(loginrate, "LINES_PER_USER", Rate(3, 600.0))
    made = [await ann.ask("POST", "/v1/devices", name=f"device {number}") for number in range(4)]
    assert [each.status_code for each in made] == [201, 201, 201, 429]
    assert len(await ann.get("/v1/devices")) == 4
    await ann.do("DELETE", f"/v1/devices/{made[0].json()['device_id']}")
    await bob.do("POST", "/v1/devices", name="unaffected")
    log = await bob.get("/v1/admin/log")
    assert log["intact"]
    assert log["entries"][-len(before) :] == before
