"""Grants to teams, single files, and the users who are suggested."""

import asyncio

import pytest

from cloudverge_wire.sharedfiles import secret_of

pytestmark = pytest.mark.anyio


@pytest.fixture
async def people(auth):
    return [await auth.sign_up(name) for name in ("ann", "bob", "cat")]


async def offer(user, **more):
    return await user.ask(
        "POST", "/v1/grants", **{"space": await user.space(), "root": 9, "path": "top/docs"} | more
    )


async def give(user, **more):
    answer = await offer(user, **more)
    assert answer.is_success, answer.text
    return answer.json()["id"]


async def has_folder(user, grant):
    """Tickets, the list and the names for mounts must agree."""
    (agreed,) = {
        (await user.ask("POST", "/v1/tickets", grant=grant)).is_success,
        (grant, "received") in [(each["id"], each["direction"]) for each in await user.get("/v1/grants")],
        grant in [each["grant"] for each in await user.get("/v1/spaces?view=folders")],
    }
    return agreed


async def suggested(user, search=""):
    return [each["user"] for each in await user.get(f"/v1/people?search={search}")]


async def test_a_grant_to_a_team_follows_its_members_and_their_tickets_end_with_it(auth, people):
    ann, bob, cat = people
    team, space = await ann.team(bob="reader"), await ann.space()
    grant = await give(ann, team=team, rw=True)
    assert [await has_folder(each, grant) for each in people] == [False, True, False]
    assert [(await each.ask("DELETE", f"/v1/grants/{grant}")).status_code for each in (bob, cat)] == [
        403,
        404,
    ]
    await ann.do("POST", f"/v1/spaces/{team}/members", user="cat", role="reader")
    first, later = [await auth.claims(each, grant=grant) for each in (bob, cat)]
    assert (first.role, first.root, first.space) == ("editor", 9, space)
    assert first.since < later.since
    phone = await auth.log_in("cat", "phone")
    for user, path, left in (
        (cat, f"/v1/devices/{phone.device}", [True, True]),
        (bob, f"/v1/spaces/{team}/members/bob", [False, True]),
        (ann, f"/v1/spaces/{team}", [False, False]),
    ):
        before = await auth.epoch(space)
        await user.do("DELETE", path)
        assert (await auth.revocations())["spaces"][str(space)] > before
        assert [await has_folder(each, grant) for each in (bob, cat)] == left
    await ann.do("POST", f"/v1/spaces/{team}/restore")
    assert await has_folder(cat, grant)
    await ann.do("DELETE", f"/v1/spaces/{team}?now=true")
    assert (await auth.as_server("POST", f"/v1/spaces/{team}/purged")).is_success
    assert await ann.get("/v1/grants") == []


async def test_members_leave_teams_that_share_with_each_other_at_the_same_time(people):
    ann, bob, cat = people
    one, two = [await ann.team(name, bob="editor", cat="editor") for name in ("one", "two")]
    await asyncio.gather(give(ann, space=one, team=two), give(ann, space=two, team=one))
    await asyncio.gather(
        *(
            user.do("DELETE", f"/v1/spaces/{team}/members/{user.name}")
            for user in (bob, cat)
            for team in (one, two)
        )
    )
    assert await bob.get("/v1/grants") == []


async def test_only_an_own_team_can_be_named_and_never_in_the_place_of_a_user(people):
    ann, bob, cat = people
    team = await cat.team("Bob", ann="editor")
    assert (await offer(bob, team=team)).json() == (await offer(bob, team=999)).json()
    assert "user:bob or team:Bob" in (await offer(ann, team=team, may_mean_user=True)).text
    for wrong in ({"space": team}, {"to": "bob"}, {"is_file": True}, {"team": await ann.space()}):
        assert (await offer(ann, **{"team": team} | wrong)).status_code == 400


async def test_a_file_opens_only_with_the_sign_in_of_its_receiver_and_follows_a_save(auth, people):
    ann, bob, cat = people
    grant = await give(ann, to="bob", is_file=True)

    async def opened(token, route="open"):
        body = {"secret": secret_of(grant), "password": token, "address": "", "count": False}
        answer = (await auth.as_server("POST", f"/v1/links/{route}", **body)).json()
        return answer.get("ino") or answer["code"]

    phone = await auth.log_in("bob", "phone")
    await phone.do("POST", "/v1/logout")
    assert {await opened(each) for each in ("", "ü.x", ann.access, cat.access, phone.access)} == {"NOT_FOUND"}
    assert [await opened(bob.access), await opened(bob.access, "ticket")] == [9, "NOT_FOUND"]
    assert not await has_folder(bob, grant)
    assert [each["path"] for each in await bob.get("/v1/grants?files=true")] == ["docs"]
    assert (await ann.ask("PATCH", f"/v1/grants/{grant}", rw=True)).status_code == 400
    await ann.do("DELETE", f"/v1/grants/{grant}")
    assert await opened(bob.access) == "NOT_FOUND"
    assert (await auth.revocations())["links"] == [grant]


async def test_an_owner_lowers_the_grant_of_an_editor_but_no_editor_that_of_another(auth, people):
    ann, bob, cat = people
    team = await ann.team(bob="editor")
    hers, his = [await give(each, space=team, to="cat", rw=True) for each in (ann, bob)]
    before = await auth.epoch(team)
    for user in (bob, cat):
        assert (await user.ask("PATCH", f"/v1/grants/{hers}", rw=False)).status_code == 404
    await ann.do("PATCH", f"/v1/grants/{his}", rw=False)
    claims = await auth.claims(cat, grant=his)
    assert (claims.role, claims.membership_epoch) == ("reader", before + 1)


async def test_what_a_stolen_device_has_shared_with_a_team_or_as_a_file_ends_with_it(auth, people):
    ann, bob, _ = people
    team, thief = await ann.team(bob="reader"), await auth.log_in("ann", "stolen")
    await give(thief, team=team)
    await give(thief, to="bob", is_file=True)
    found = (await ann.get(route := f"/v1/devices/{thief.device}/additions"))["additions"]
    assert [(each["kind"], each["name"]) for each in found] == [("grant", "bob"), ("grant", "the team crew")]
    await ann.do("DELETE", route)
    assert await bob.get("/v1/grants?files=true") == []


async def test_only_users_with_whom_one_shares_something_right_now_are_suggested(people):
    ann, bob, cat = people

    async def of_all():
        return [" ".join(await suggested(each)) for each in people]

    assert await of_all() == ["", "", ""]
    assert await suggested(ann, "bob") == []
    team, grant = await bob.team(ann="editor"), await give(ann, to="cat")
    assert await of_all() == ["bob cat", "ann", "ann"]
    await give(ann, team=team)
    await cat.do("DELETE", f"/v1/grants/{grant}")
    await bob.do("DELETE", f"/v1/spaces/{team}/members/ann")
    await bob.do("POST", f"/v1/spaces/{team}/members", user="cat", role="reader")
    assert await of_all() == ["", "ann cat", "ann bob"]
    await bob.do("DELETE", f"/v1/spaces/{team}")
    assert await of_all() == ["", "", ""]


async def test_an_administrator_opens_and_closes_the_list_of_users(auth, people):
    ann, bob, _ = people
    await auth.make_admin(ann)
    await auth.sql("update users set display_name = 'Kate Miller' where name = 'cat'")
    await ann.do("PUT", "/v1/admin/directory", is_open=True)
    assert await ann.get("/v1/admin/directory") == {"is_open": True}
    assert [await suggested(bob, each) for each in ("", "MILL", "_")] == [["ann", "cat"], ["cat"], []]
    await ann.do("DELETE", "/v1/admin/users/cat")
    assert await suggested(bob) == ["ann"]
    await ann.do("PUT", "/v1/admin/directory", is_open=False)
    assert await suggested(bob) == []


async def test_a_grant_replaces_only_an_equal_one_that_still_works(people, monkeypatch):
    ann, bob, cat = people
    old = await give(ann, to="bob")
    for limit in ("MAX_FROM_ONE", "MAX_IN_SPACE"):
        monkeypatch.setattr(f"cloudverge_auth.grants.{limit}", 1)
    for user, other in ((ann, {"to": "cat"}), (ann, {"to": "bob", "rw": True}), (cat, {"to": "bob"})):
        assert (await offer(user, root=10, replaces=old, **other)).status_code == 404
    new = await give(ann, to="bob", root=10, replaces=old)
    assert [await has_folder(bob, each) for each in (old, new)] == [False, True]
    assert (await offer(ann, to="bob", root=11, replaces=old)).status_code == 404
    assert [each["id"] for each in await ann.get("/v1/grants")] == [new]


async def test_a_new_owner_is_told_to_accept_the_role(people):
    ann, bob, cat = people
    members = f"/v1/spaces/{await ann.team(cat='editor')}/members"
    await cat.do("POST", "/v1/notices/read", newest=99)
    await ann.do("POST", members, user="bob", role="owner")
    await ann.do("PATCH", f"{members}/cat", role="owner")
    for each in (bob, cat):
        (notice,) = await each.get("/v1/notices")
        assert notice["text"].startswith("ann asks you to be an owner")
        assert not notice["is_read"]
    await ann.do("PATCH", f"{members}/cat", role="reader")
    assert (await cat.get("/v1/notices"))[0]["text"].startswith("ann changed your role")
