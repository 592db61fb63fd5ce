"""A stolen device can neither hide nor take the account, and all that it has added ends in one step."""

import asyncio

import pytest

from cloudverge_protocol.errors import Code
from tests.auth.conftest import PASSWORD, User

pytestmark = pytest.mark.anyio


async def added_by(user, name):
    return User(user.http, await user.do("POST", "/v1/devices", name=name), user.name)


def kinds(found):
    return sorted(each["kind"] for each in found["additions"])


@pytest.mark.parametrize("name", ["desktop", "x" * 64])
async def test_an_added_device_is_always_a_new_one(auth, name):
    desktop, laptop = await auth.sign_up(device=name), await auth.log_in()
    for _ in range(2):
        await added_by(laptop, name)
    listed = [(each["name"], each["added_by"]) for each in await desktop.get("/v1/devices")]
    assert listed[2:] == [(f"{name[:54]} ({number})", laptop.device) for number in (2, 3)]


async def test_a_password_under_the_name_of_a_known_device_is_logged(auth):
    await auth.sign_up()
    await auth.log_in()
    assert await auth.sql("select detail from audit where action = 'device.signin'") == "laptop"


async def test_through_a_browser_only_the_device_itself_stays_the_same_one(start_auth):
    auth = await start_auth(web_url="https://files.example")
    browser = await auth.sign_up(device="browser")

    async def log_in(spare_token):
        begun = (await auth.post("/v1/login/browser/begin", device="laptop")).json()
        await browser.do("POST", "/v1/devices/waiting", code=begun["code"], agree=True)
        asked = {"json": {"token": begun["token"]}, "headers": {"x-spare-token": spare_token}}
        return (await auth.http.post("/v1/login/browser", **asked)).json()["signed_in"]

    first = await log_in("")
    assert (await log_in(first["spare_token"]))["device_id"] == first["device_id"]
    assert (await log_in("guessed"))["device_id"] != first["device_id"]


async def test_all_that_a_thief_has_added_ends_and_the_users_own_shares_stay(auth):
    desktop, laptop = await auth.sign_up(device="desktop"), await auth.log_in()
    await auth.make_admin(desktop)
    await auth.sql("insert into sso_provider (settings) values ('{}')")
    for name in ("bob", "eve"):
        await auth.sign_up(name)
    team = await desktop.team(bob="reader")
    folder, members = {"space": team, "root": 5, "path": "/d"}, f"/v1/spaces/{team}/members"
    own = await desktop.do("POST", "/v1/grants", **folder, to="bob")
    guarded = await desktop.do("POST", "/v1/links", space=team, ino=6, path="/f", password=PASSWORD)
    between = await added_by(laptop, "between")
    hidden = await added_by(between, "hidden")
    await laptop.do("POST", members, user="eve", role="editor")
    await laptop.do("PATCH", f"{members}/bob", role="owner")
    await laptop.do("PATCH", f"/v1/grants/{guarded['id']}", password="")
    await between.do("POST", "/v1/grants", **folder, to="eve")
    await hidden.do("POST", "/v1/grants", **folder, label="backup")
    await hidden.do("POST", "/v1/links", space=team, ino=7, path="/g")
    await hidden.do("PUT", f"/v1/spaces/{team}/groups", group="all as reader", role="editor")
    used, _ = [await hidden.do("POST", "/v1/admin/invites", space=team) for _ in range(2)]
    await auth.post("/v1/signup", user="mallory", password=PASSWORD, invite=used["invite"])
    await hidden.do("PUT", "/v1/admin/users/bob/password", new=PASSWORD)
    for each in (between, laptop):
        await each.do("POST", "/v1/logout?leave=true")

    assert (await desktop.get("/v1/devices?revoked=true"))[0]["id"] == laptop.device
    path = f"/v1/devices/{laptop.device}/additions"
    listed = "account account device grant group invitation link link member member member token"
    assert " ".join(kinds(await desktop.get(path))) == listed
    epoch = await auth.epoch(team)
    for _ in range(2):
        assert kinds(await desktop.do("DELETE", path)) == ["account", "account"]
    assert not await hidden.is_in()
    assert await auth.epoch(team) > epoch
    assert [each["id"] for each in await desktop.get("/v1/grants")] == [own["id"]]
    assert {each["user"]: each["role"] for each in await desktop.get(members)} == {
        "ann": "owner",
        "bob": "reader",
    }


async def test_the_device_in_the_users_hands_stays_although_the_stolen_one_has_added_it(auth):
    laptop = await auth.sign_up()
    desktop = await added_by(laptop, "desktop")
    await desktop.do("DELETE", f"/v1/devices/{laptop.device}/additions")
    assert (await laptop.is_in(), await desktop.is_in()) == (False, True)


async def test_a_member_who_was_added_again_by_another_device_is_not_listed(auth):
    desktop, laptop, bob = (
        await auth.sign_up(device="desktop"),
        await auth.log_in(),
        await auth.sign_up("bob"),
    )
    members, path = (
        f"/v1/spaces/{await laptop.team(bob='reader')}/members",
        f"/v1/devices/{laptop.device}/additions",
    )
    await desktop.do("DELETE", f"{members}/bob")
    await desktop.do("POST", members, user="bob", role="editor")
    assert kinds(await desktop.get(path)) == []
    assert {(await bob.ask(method, path)).status_code for method in ("GET", "DELETE")} == {404}


async def test_a_request_that_was_held_open_shares_nothing_after_the_revocation(auth):
    desktop, laptop = await auth.sign_up(device="desktop"), await auth.log_in()
    space, is_checked, is_revoked = await laptop.space(), asyncio.Event(), asyncio.Event()

    async def body():
        is_checked.set()
        await is_revoked.wait()
        yield b'{"space": %d, "ino": 5, "path": "/f"}' % space

    headers = {"authorization": f"Bearer {laptop.access}", "content-type": "application/json"}
    held = asyncio.ensure_future(auth.http.post("/v1/links", content=body(), headers=headers))
    await is_checked.wait()
    await desktop.do("DELETE", f"/v1/devices/{laptop.device}/additions")
    is_revoked.set()
    assert ((await held).status_code, await desktop.get("/v1/grants")) == (401, [])


async def test_an_old_token_manages_ordinary_users_but_opens_no_way_to_an_administrator(auth):
    ann, former = await auth.sign_up(), await auth.sign_up("former")
    for each in (ann, former):
        await auth.make_admin(each)
    await auth.sql("update families set proved_at = 'epoch'")
    await ann.do("POST", "/v1/admin/users", user="bob", password=PASSWORD)
    await ann.do("PUT", "/v1/admin/users/bob/password", new=PASSWORD)
    await ann.do("POST", "/v1/admin/invites")
    await ann.do("PATCH", "/v1/admin/users/ann", admin=True, quota_bytes=1 << 30)
    await ann.do("PATCH", "/v1/admin/users/former", disabled=True)
    for user in (ann, await added_by(ann, "another")):
        for method, path, body in (
            ("PUT", "users/ann/password", {"new": "another password"}),
            ("PUT", "users/former/password", {"new": "another password"}),
            ("PATCH", "users/former", {"disabled": False}),
            ("PATCH", "users/bob", {"admin": True, "disabled": True}),
        ):
            assert Code.NEEDS_PROOF.name in (await user.ask(method, f"/v1/admin/{path}", **body)).text
    assert await auth.sql("select array_agg(name) from users where admin and disabled_at is null") == ["ann"]


async def test_a_thief_cannot_hide_under_the_name_with_which_the_user_signs_in_later(auth):
    laptop = await auth.sign_up()
    hidden = await added_by(laptop, "desktop")
    await hidden.do("POST", "/v1/links", space=await hidden.space(), ino=7, path="/g")
    desktop, path = await auth.log_in(device="desktop"), f"/v1/devices/{laptop.device}/additions"
    assert kinds(await desktop.get(path)) == ["link", "sign-in"]
    assert kinds(await desktop.do("DELETE", path)) == []
    assert (await hidden.is_in(), await desktop.get("/v1/grants")) == (False, [])


@pytest.mark.parametrize("role", ["reader", "editor"])
async def test_a_group_that_the_device_has_only_changed_gets_its_earlier_role(auth, role):
    desktop, laptop = await auth.sign_up(device="desktop"), await auth.log_in()
    await auth.sql("insert into sso_provider (settings) values ('{}')")
    groups = f"/v1/spaces/{await desktop.team()}/groups"
    await desktop.do("PUT", groups, group="staff", role=role)
    await laptop.do("PUT", groups, group="staff", role="editor")
    assert kinds(await desktop.do("DELETE", f"/v1/devices/{laptop.device}/additions")) == []
    assert [each["role"] for each in await desktop.get(groups)] == [role]


async def test_removed_members_and_deleted_spaces_are_listed_for_the_user_to_undo(auth):
    desktop, laptop, _ = await auth.sign_up(device="desktop"), await auth.log_in(), await auth.sign_up("bob")
    team = await desktop.team(bob="editor")
    await laptop.do("PATCH", f"/v1/spaces/{team}/members/bob", role="reader")
    await laptop.do("DELETE", f"/v1/spaces/{team}/members/bob")
    await laptop.do("DELETE", f"/v1/spaces/{team}")
    found = await desktop.get(f"/v1/devices/{laptop.device}/additions")
    assert [each["name"].split()[0] for each in found["additions"]] == ["deleted", "removed", "demoted"]


async def test_whom_a_new_owner_has_added_is_still_listed_after_that_owner_is_gone(auth):
    desktop, laptop, eve = (
        await auth.sign_up(device="desktop"),
        await auth.log_in(),
        await auth.sign_up("eve"),
    )
    await auth.sign_up("mallory")
    team = f"/v1/spaces/{await desktop.team()}"
    await laptop.do("POST", f"{team}/members", user="eve", role="owner")
    await eve.do("POST", f"{team}/accept")
    await eve.do("POST", f"{team}/members", user="mallory", role="editor")
    (left,) = (await desktop.do("DELETE", f"/v1/devices/{laptop.device}/additions"))["additions"]
    assert left["name"] == "the new owner eve added mallory as editor"


async def test_a_sign_in_inside_the_own_device_is_listed_and_its_open_request_changes_nothing(auth):
    laptop = await auth.sign_up()
    hidden, desktop = await added_by(laptop, "desktop"), await auth.log_in(device="desktop")
    additions, space = f"/v1/devices/{laptop.device}/additions", await laptop.space()
    assert kinds(await desktop.get(additions)) == ["sign-in"]
    left = []

    async def late_body():
        left.append(kinds(await desktop.do("DELETE", additions)))
        yield b'{"space": %d, "ino": 5, "path": "/f"}' % space

    headers = {"authorization": f"Bearer {hidden.access}", "content-type": "application/json"}
    answer = await auth.http.post("/v1/links", content=late_body(), headers=headers)
    assert (answer.status_code, left) == (401, [[]])


async def test_all_changes_of_members_by_a_chain_of_new_owners_are_listed(auth):
    desktop, laptop = await auth.sign_up(device="desktop"), await auth.log_in()
    eve, bob, _, _ = [await auth.sign_up(name) for name in ("eve", "bob", "carl", "zed")]
    members = f"/v1/spaces/{await desktop.team(bob='reader', carl='editor')}/members"
    await laptop.do("POST", members, user="eve", role="owner")
    await eve.do("PATCH", f"{members}/bob", role="owner")
    await bob.do("DELETE", f"{members}/carl")
    await bob.do("POST", members, user="zed", role="owner")
    left = await desktop.do("DELETE", f"/v1/devices/{laptop.device}/additions")
    assert [each["name"] for each in left["additions"]] == [
        "the new owner bob added zed as owner",
        "the new owner bob removed carl",
        "the new owner eve changed bob from reader to owner",
    ]


async def test_a_thief_who_revokes_first_hides_no_later_change(auth):
    laptop = await auth.sign_up()
    team, additions = await laptop.team(), f"/v1/devices/{laptop.device}/additions"
    await added_by(laptop, "desktop")
    thief = await auth.log_in(device="desktop")
    await thief.do("DELETE", additions)
    await thief.do("DELETE", f"/v1/spaces/{team}")
    desktop = await auth.log_in(device="desktop")
    assert kinds(await desktop.get(additions)) == ["account", "sign-in"]
