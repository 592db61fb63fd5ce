"""Single sign-on with a real provider: its checks, accounts, groups, and the hourly refresh."""

import asyncio
import time

import pytest

from cloudverge_auth import ssorefresh, ssosettings
from tests.auth.conftest import PASSWORD, User
from tests.fixtures.provider import SECRET, provider

pytestmark = pytest.mark.anyio
PAGE = "https://files.example"  # nothing connects to it


@pytest.fixture(scope="module")
def lasting_provider():
    with provider(f"{PAGE}/sign-in/sso/back") as running:
        yield running


class Company:
    def __init__(self, auth, boss, provider):
        self.auth, self.boss, self.provider = auth, boss, provider

    def set_provider(self, **changed):
        settings = {"issuer": self.provider.issuer, "client_id": "cv", "secret": SECRET, "allowed": ["staff"]}
        return self.boss.ask("PUT", "/v1/admin/sso", **(settings | changed))

    async def at_provider(self, subject, linker=None, **how):
        """The body of the last request."""
        begun = await (
            linker.ask("POST", "/v1/sso/link") if linker else self.auth.post("/v1/login/sso/begin", **how)
        )
        assert begun.status_code == 200, begun.text
        back = await asyncio.to_thread(self.provider.visit, begun.json()["url"], subject)
        brought = {key: back.params[key] for key in ("state", "code")}
        return brought | {"binding": begun.json()["binding"], "device": "browser"}

    async def attempt(self, subject, **how):
        return await self.auth.post("/v1/login/sso", **await self.at_provider(subject, **how))

    async def sign_in(self, subject, *groups, name="", **how):
        self.provider.set_user(subject, "staff", *groups, name=name)
        answer = await self.attempt(subject, **how)
        assert answer.status_code == 200, answer.text
        return User(self.auth.http, answer.json(), answer.json()["user"])

    async def an_hour_passes(self):
        await self.auth.sql("update sso_accounts set due_at = due_at - interval '61 min'")
        while await ssorefresh.refresh_due(self.auth.services.pool):
            pass

    async def members(self, space):
        found = await self.boss.get(f"/v1/spaces/{space}/members")
        return {each["user"]: (each["role"], each["group"]) for each in found if each["user"] != "boss"}


@pytest.fixture
async def company(start_auth, lasting_provider, monkeypatch):
    lasting_provider.reset()
    monkeypatch.setattr(ssorefresh, "LOOK_EVERY_S", 3600.0)
    monkeypatch.setattr("cloudverge_auth.oidc.WITHIN_S", 30.0)
    auth = await start_auth(web_url=PAGE)
    made = Company(auth, await auth.sign_up("boss"), lasting_provider)
    await auth.make_admin(made.boss)
    answer = await made.set_provider()
    assert answer.status_code == 200, answer.text
    return made


@pytest.mark.parametrize(
    ("claims", "name"),
    [
        ({"preferred_username": "José@Example.org"}, "jose@example.org"),
        ({"preferred_username": "CORP\\Ann Lee"}, "corp-ann-lee"),
        ({"preferred_username": "王", "email": "wang@example.org"}, "wang@example.org"),
        ({"preferred_username": "..", "name": 7}, "user"),
    ],
)
def test_any_name_at_the_provider_gives_a_valid_one(claims, name):
    assert ssosettings.person_of({"sub": "1"} | claims, "groups").name == name


async def test_the_first_sign_in_makes_an_account_that_outlasts_a_new_name_at_the_provider(company):
    await company.boss.do("PUT", "/v1/admin/policy", sign_up="closed")
    ann = await company.sign_in("1001", name="Ann")
    assert (ann.name, (await company.auth.claims(ann)).role) == ("ann", "owner")
    assert (await company.sign_in("1001", name="anne")).id == ann.id
    assert (await company.auth.post("/v1/login", user="ann", password=PASSWORD)).status_code == 401
    assert SECRET not in str(await company.boss.get("/v1/admin/sso"))


async def test_a_state_works_once_and_only_with_the_cookie_of_its_browser(company):
    company.provider.set_user("ann", "staff")
    first, second = await company.at_provider("ann"), await company.at_provider("ann")
    for changed in ({"state": "made up"}, {"binding": ""}, {"binding": second["binding"]}):
        assert (await company.auth.post("/v1/login/sso", **first | changed)).status_code == 404
    answers = await asyncio.gather(*(company.auth.post("/v1/login/sso", **first) for _ in range(3)))
    assert sorted(each.status_code for each in answers) == [200, 404, 404]
    stolen = (await company.at_provider("ann"))["code"]
    assert "has refused" in (await company.auth.post("/v1/login/sso", **second | {"code": stolen})).text


@pytest.mark.parametrize(
    "forged",
    [
        {"nonce": "another"}, {"iss": "https://other.example"}, {"aud": "other"}, {"exp": int(time.time()) - 600},
        {"sub": "other"}, {"signer": "stranger"}, {"signer": "secret"}, {"signer": "nobody"},
    ],
    ids=lambda forged: forged.get("signer") or next(iter(forged)),
)  # fmt: skip
async def test_an_id_token_that_is_not_right_signs_nobody_in(company, forged):
    company.provider.set_user("ann", "staff")
    company.provider.behave(forged=forged)
    message = (await company.attempt("ann")).json()["message"]
    assert "ID token that is not valid" in message or "another user" in message
    assert await company.auth.sql("select count(*) from users") == 1
    company.provider.behave(forged={"harmless": True})
    assert (await company.attempt("ann")).status_code == 200


async def test_an_equal_name_never_opens_an_existing_account(company):
    company.provider.set_user("intruder", "staff", name="boss")
    assert "sign in with its password" in (await company.attempt("intruder")).json()["message"]
    separate = await company.sign_in("intruder", name="boss", is_separate=True)
    assert (separate.name, (await separate.get("/v1/whoami"))["admin"]) == ("boss-2", False)
    assert [(await company.sign_in(subject, name="kim")).name for subject in "12"] == ["kim", "kim-2"]


async def test_a_user_who_links_keeps_the_account_and_loses_the_password(company):
    auth, bob = company.auth, await company.auth.sign_up("bob")
    await company.sign_in("taken")
    assert "has the account taken" in (await company.attempt("taken", linker=bob)).json()["message"]
    assert (await company.sign_in("2002", name="robert", linker=bob)).id == bob.id
    assert await bob.is_in()
    assert (await auth.post("/v1/login", user="bob", password=PASSWORD)).status_code == 401
    assert (await bob.ask("POST", "/v1/factors/totp/begin")).status_code == 409
    assert (await company.sign_in("2002")).name == "bob"


async def test_one_administrator_with_a_password_remains(company):
    boss, ann = company.boss, await company.sign_in("ann")
    await boss.do("PATCH", "/v1/admin/users/ann", admin=True)
    for answer in (
        await boss.ask("POST", "/v1/sso/link"),
        await ann.ask("PATCH", "/v1/admin/users/boss", admin=False),
        await ann.ask("DELETE", "/v1/admin/users/boss"),
    ):
        assert "last administrator" in answer.json()["message"]


async def test_only_allowed_groups_sign_in_and_a_disabled_account_stays_out(company):
    company.provider.set_user("guest")
    assert "in no group" in (await company.attempt("guest")).json()["message"]
    await company.sign_in("ann")
    await company.boss.do("DELETE", "/v1/admin/users/ann")
    assert "disabled or deleted" in (await company.attempt("ann")).json()["message"]
    await company.auth.sql("update users set purge_from = now() where name = 'ann'")
    assert "~" in (await (await company.sign_in("ann")).get("/v1/whoami"))["account"]


async def test_groups_give_the_best_role_and_the_refresh_takes_it_away_with_all_that_it_shared(company):
    auth, boss, space = company.auth, company.boss, await company.boss.team()
    ann = await company.sign_in("ann", "/Design Ü")
    await boss.do("PUT", f"/v1/spaces/{space}/groups", group="staff", role="reader")
    await boss.do("PUT", f"/v1/spaces/{space}/groups", group="/Design Ü", role="editor")
    await company.sign_in("bob")
    assert await company.members(space) == {"ann": ("editor", "/Design Ü"), "bob": ("reader", "staff")}
    token = (await ann.do("POST", "/v1/grants", space=space, root=1, path="/", label="cam"))["token"]
    epoch = await auth.epoch(space)
    await company.an_hour_passes()
    assert await auth.epoch(space) == epoch
    company.provider.set_user("ann", "staff")
    await company.an_hour_passes()
    assert (await auth.claims(ann, space=space)).role == "reader"
    assert await auth.epoch(space) > epoch
    assert (await auth.post("/v1/machine", token=token)).status_code == 401
    assert (await boss.request("DELETE", f"/v1/spaces/{space}/groups", params={"group": "staff"})).is_success
    assert await company.members(space) == {}
    log = await boss.get(f"/v1/spaces/{space}/log")
    assert log["intact"]
    assert "bob, who was a member through the group staff" in [each["detail"] for each in log["entries"]]


async def test_a_role_that_an_owner_has_given_wins_over_groups(company):
    boss, space = company.boss, await company.boss.team()
    members = f"/v1/spaces/{space}/members"
    await company.sign_in("ann", "design")
    await boss.do("PUT", f"/v1/spaces/{space}/groups", group="design", role="editor")
    assert "through the group design" in (await boss.ask("DELETE", f"{members}/ann")).json()["message"]
    await boss.do("POST", members, user="ann", role="reader")
    await company.an_hour_passes()
    assert await company.members(space) == {"ann": ("reader", "")}
    await boss.do("DELETE", f"{members}/ann")
    assert await company.members(space) == {"ann": ("editor", "design")}
    await boss.do("PATCH", f"{members}/ann", role="editor")
    await company.sign_in("ann")
    assert await company.members(space) == {"ann": ("editor", "")}


async def test_a_restored_space_does_not_bring_back_who_has_left_its_group(company):
    boss, space = company.boss, await company.boss.team()
    ann = await company.sign_in("ann", "design")
    await boss.do("PUT", f"/v1/spaces/{space}/groups", group="design", role="editor")
    await ann.do("POST", "/v1/grants", space=space, root=1, path="/", label="cam")
    await boss.do("DELETE", f"/v1/spaces/{space}")
    await company.sign_in("ann")
    await boss.do("POST", f"/v1/spaces/{space}/restore")
    assert await company.members(space) == {}
    assert await company.auth.sql("select count(*) from grants where ended_at is null") == 0


@pytest.mark.parametrize("how", ["removed", "in no allowed group"])
async def test_a_refusal_suspends_all_devices_until_the_next_sign_in(company, how):
    auth, ann = company.auth, await company.sign_in("ann")
    laptop = User(auth.http, await ann.do("POST", "/v1/devices", name="laptop"), "ann")
    space = await ann.space()
    epoch = await auth.epoch(space)
    company.provider.remove_user("ann") if how == "removed" else company.provider.set_user("ann")
    await company.an_hour_passes()
    assert (await ann.is_in(), await laptop.is_in(), await auth.epoch(space) > epoch) == (False, False, True)
    for _ in range(2):
        assert (
            "does not confirm"
            in (await auth.post("/v1/refresh", refresh_token=laptop.refresh)).json()["message"]
        )
    await company.sign_in("ann")
    laptop.take((await auth.post("/v1/refresh", refresh_token=laptop.refresh)).json())
    await company.an_hour_passes()
    assert await laptop.is_in()


async def test_a_provider_that_is_away_is_named_and_ends_nothing_for_seven_days(company):
    auth, ann = company.auth, await company.sign_in("ann")
    company.provider.behave(is_away=True)
    message = (await auth.http.post("/v1/login/sso/begin", json={})).json()["message"]
    assert f"{company.provider.issuer} cannot be reached" in message
    assert await (await auth.log_in("boss")).is_in()
    await auth.sql("update sso_accounts set confirmed_at = now() - interval '167 h'")
    await company.an_hour_passes()
    assert await ann.is_in()
    assert "cannot be reached" in (await company.boss.get("/v1/admin/sso"))["accounts"][0]["trouble"]
    await auth.sql("update sso_accounts set confirmed_at = now() - interval '169 h'")
    await company.an_hour_passes()
    assert not await ann.is_in()


async def test_a_cluster_that_was_off_for_weeks_asks_before_it_suspends(company):
    ann = await company.sign_in("ann")
    await company.auth.sql(
        "update sso_accounts set confirmed_at = now() - interval '20 days', due_at = now()"
    )
    pool = company.auth.services.pool
    assert sorted(await asyncio.gather(ssorefresh.refresh_due(pool), ssorefresh.refresh_due(pool))) == [
        False,
        True,
    ]
    await company.an_hour_passes()
    assert await ann.is_in()


async def test_wrong_settings_are_refused_with_their_cause_and_change_nothing(company):
    issuer = company.provider.issuer
    for changed, cause in (
        ({"secret": "wrong"}, "refuses our client id or secret"),
        ({"client_id": "other"}, "refuses our client id or secret"),
        ({"issuer": f"{issuer}/"}, f"calls itself {issuer}:"),
        ({"issuer": f"{issuer}/realm"}, "answered 404"),
        ({"issuer": "http://id.invalid"}, "must use HTTPS"),
        ({"issuer": "http://[x"}, "no valid address"),
    ):
        assert cause in (await company.set_provider(**changed)).json()["message"]
    assert await (await company.sign_in("ann")).is_in()


async def test_a_silent_sign_in_at_the_provider_is_no_fresh_proof(company):
    company.provider.set_user("ann", "staff")
    company.provider.behave(forged={"auth_time": int(time.time()) - 3600})
    ann = User(company.auth.http, (await company.attempt("ann")).json(), "ann")
    assert (await ann.ask("POST", "/v1/devices", name="app", is_app=True)).status_code == 403
    ann = await company.sign_in("ann", is_proof=True)
    assert (await ann.ask("POST", "/v1/devices", name="app", is_app=True)).status_code == 201


async def test_a_password_from_an_administrator_is_the_way_out_when_the_provider_is_gone(company):
    boss, space = company.boss, await company.boss.team()
    await company.sign_in("ann")
    await boss.do("PUT", f"/v1/spaces/{space}/groups", group="staff", role="editor")
    await boss.do("DELETE", "/v1/admin/sso")
    await company.auth.sql("update sso_accounts set confirmed_at = now() - interval '8 days'")
    await company.an_hour_passes()
    assert (await boss.get("/v1/admin/sso"))["accounts"][0]["suspended"]
    await boss.do("PUT", "/v1/admin/users/ann/password", new=PASSWORD)
    assert await (await company.auth.log_in("ann")).is_in()
    assert await company.members(space) == {}
