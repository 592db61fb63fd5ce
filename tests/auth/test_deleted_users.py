"""Deleting a user, the seven days to return, and a new account of the same name."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from cloudverge_auth import spaces
from cloudverge_auth.accounts import Quota
from cloudverge_auth.services import sweep
from cloudverge_auth.signins import Caller
from cloudverge_protocol.errors import Denied

pytestmark = pytest.mark.anyio

PASSWORD = "correct horse battery"
BOB = "/v1/admin/users/bob"


@pytest.fixture
async def ann(auth):
    user = await auth.sign_up("ann")
    await auth.make_admin(user)
    return user


@pytest.fixture
async def bob(auth):
    return await auth.sign_up("bob")


@pytest.fixture
async def cat(auth):
    return await auth.sign_up("cat")


@pytest.fixture
async def rights(auth, ann, bob, cat):
    """Bob has rights of every kind, and has given some of every kind. Returns a function that tries the latter."""
    await auth.make_admin(bob)
    own, team = await bob.space(), await ann.team(bob="editor")
    await bob.do("POST", f"/v1/spaces/{own}/members", user="cat", role="reader")
    await ann.do("POST", "/v1/grants", space=await ann.space(), root=5, path="x", to="bob")
    invite = (await bob.do("POST", "/v1/admin/invites"))["invite"]
    given = []
    for space in (own, team):
        body = {"space": space, "root": 5, "path": "x"}
        grant = await bob.do("POST", "/v1/grants", **body, to="cat")
        token = await bob.do("POST", "/v1/grants", **body, label="camera")
        link = await bob.do("POST", "/v1/links", space=space, ino=5, path="x")
        given.append((grant["id"], token["token"], link["url"].rpartition("/")[2]))

    async def work():
        answers = [await cat.ask("POST", "/v1/tickets", space=own)]
        for grant, token, secret in given:
            answers.append(await cat.ask("POST", "/v1/tickets", space="", grant=grant))
            answers.append(await auth.post("/v1/machine", token=token))
            answers.append(
                await auth.as_server("POST", "/v1/links/open", secret=secret, address="10.0.0.1", count=False)
            )
        is_open = (await auth.as_server("POST", "/v1/invites/open", invite=invite)).json()["open"]
        return {is_open, *(answer.is_success for answer in answers)}

    assert await work() == {True}
    return work


async def pass_time(auth, **time):
    for table in ("users", "spaces"):
        await auth.sql(f"update {table} set purge_from = purge_from - $1::interval", timedelta(**time))


async def refusal(user, method, path, /, **body):
    answer = await user.ask(method, path, **body)
    assert answer.is_client_error, answer.text
    return answer.json()["message"]


async def co_owned(first, *others):
    team = await first.team(**{each.name: "owner" for each in others})
    for each in others:
        await each.do("POST", f"/v1/spaces/{team}/accept")
    return team


async def payer(auth, space):
    return await auth.sql(
        "select u.name from spaces s join users u on u.id = owner_id where s.id = $1", space
    )


async def why_refused(auth, user):
    answer = await auth.post("/v1/refresh", refresh_token=user.refresh)
    return answer.json()["code"], answer.json()["message"]


async def test_all_access_of_a_deleted_user_and_all_that_the_user_gave_ends_at_once(auth, ann, bob, rights):
    await ann.do("DELETE", BOB)
    assert await rights() == {False}
    assert not await bob.is_in()
    assert (await auth.post("/v1/login", user="bob", password=PASSWORD)).status_code == 401
    code, message = await why_refused(auth, bob)
    assert code == "ACCOUNT_DELETED"
    assert "has deleted this account, and can restore it until" in message
    told = await auth.revocations()
    assert (len(told["spaces"]), len(told["links"]), told["deleted"]) == (3, 2, [])


async def test_the_preview_says_what_goes_and_changes_nothing(auth, ann, bob, cat, rights):
    team = await co_owned(bob, cat)
    plan = await ann.get(f"{BOB}/deletion")
    assert [(each["space_name"], each["kind"]) for each in plan.pop("links")] == [
        (space, kind) for space in ("crew", "bob") for kind in ("link", "token")
    ]
    assert plan == {
        "space": await bob.space(), "guests": 1, "teams": 2, "given": 6, "received": 1, "invitations": 1,
        "handovers": [{"space": team, "name": "crew", "to": "cat"}], "days": 7, "more_links": 0, "transfer": None,
    }  # fmt: skip
    assert await rights() == {True}


async def test_a_restored_user_has_everything_again_but_must_sign_in(auth, ann, bob, cat, rights):
    await co_owned(bob, cat)
    paths = ("/v1/spaces", "/v1/grants", "/v1/spaces?view=folders", "/v1/admin/users")
    before = [await bob.get(path) for path in paths]
    await ann.do("DELETE", BOB)
    await pass_time(auth, days=6, hours=23)
    await sweep(auth.services.pool)
    await ann.do("POST", f"{BOB}/restore")
    assert (await why_refused(auth, bob))[0] == "FENCED"
    await pass_time(auth, days=30)
    await sweep(auth.services.pool)
    again = await auth.log_in("bob")
    after = [await again.get(path) for path in paths]
    assert after[-1][1].pop("signed_in_at") != before[-1][1].pop("signed_in_at")
    assert after == before
    assert await rights() == {True}
    assert (await auth.revocations())["deleted"] == []


async def test_a_user_who_was_disabled_is_restored_as_disabled(ann, bob):
    await ann.do("PATCH", BOB, disabled=True)
    await ann.do("DELETE", BOB)
    assert (await ann.do("POST", f"{BOB}/restore"))["disabled"]


async def test_a_restore_does_not_undo_what_owners_took_away_meanwhile(auth, ann, bob, cat):
    team = await co_owned(bob, cat)
    await ann.do("DELETE", BOB)
    await cat.do("DELETE", f"/v1/spaces/{team}/members/bob")
    await ann.do("POST", f"{BOB}/restore")
    assert [each["name"] for each in await (await auth.log_in("bob")).get("/v1/spaces")] == ["bob"]
    assert await payer(auth, team) == "cat"


async def test_the_list_shows_a_deleted_user_until_the_time_to_return_has_passed(auth, ann, bob):
    await ann.do("DELETE", BOB)
    alive, deleted = await ann.get("/v1/admin/users")
    assert alive["restorable_until"] is None
    left = datetime.fromisoformat(deleted["restorable_until"]) - datetime.now(UTC)
    assert timedelta(days=6, hours=22) < left < timedelta(days=7, hours=2)
    await pass_time(auth, days=8)
    assert await ann.get("/v1/admin/users") == [alive]


async def test_a_deleted_user_keeps_the_name_and_cannot_be_changed_or_given_anything(auth, ann, bob):
    assert "not deleted" in await refusal(ann, "POST", f"{BOB}/restore")
    await ann.do("DELETE", BOB)
    assert (await auth.post("/v1/signup", user="bob", password=PASSWORD)).json()["code"] == "EXISTS"
    assert "cv admin user restore bob" in await refusal(ann, "PATCH", BOB, disabled=False)
    assert "is deleted" in await refusal(ann, "PUT", f"{BOB}/password", new=PASSWORD)
    assert "is deleted" in await refusal(ann, "DELETE", BOB)
    space = await ann.space()
    assert "no user" in await refusal(ann, "POST", f"/v1/spaces/{space}/members", user="bob", role="reader")
    assert "no user" in await refusal(ann, "POST", "/v1/grants", space=space, root=5, path="x", to="bob")


async def test_the_only_owner_of_a_team_space_is_refused(auth, ann, bob, cat):
    team = await bob.team(cat="owner")  # who has not accepted
    for method, path in (("GET", f"{BOB}/deletion"), ("DELETE", BOB)):
        assert f"bob is the only owner of crew (space {team})" in await refusal(ann, method, path)
    assert await bob.is_in()
    assert await auth.epoch(team) == 1
    await cat.do("POST", f"/v1/spaces/{team}/accept")
    await ann.do("DELETE", BOB)
    assert (await auth.revocations())["owners"][str(team)] == cat.id


async def test_the_second_of_two_owners_can_neither_be_deleted_nor_leave(ann, bob, cat):
    team = await co_owned(cat, bob)
    await ann.do("DELETE", BOB)
    assert "only owner" in await refusal(ann, "DELETE", "/v1/admin/users/cat")
    assert "last owner" in await refusal(cat, "DELETE", f"/v1/spaces/{team}/members/cat")


@pytest.mark.parametrize("other", ["is deleted", "leaves"])
async def test_of_two_owners_who_go_at_the_same_time_one_stays(auth, ann, bob, cat, other):
    team = await co_owned(bob, cat)
    who, path = (cat, f"/v1/spaces/{team}/members/cat") if other == "leaves" else (ann, "/v1/admin/users/cat")
    answers = await asyncio.gather(ann.ask("DELETE", BOB), who.ask("DELETE", path))
    assert sorted(answer.status_code for answer in answers) == [200, 409]
    assert await payer(auth, team) == ("cat" if answers[0].is_success else "bob")


async def test_a_team_that_was_handed_on_twice_returns_to_its_first_owner(auth, ann, bob, cat):
    team = await co_owned(bob, cat, ann)
    for name in ("bob", "cat"):
        await ann.do("DELETE", f"/v1/admin/users/{name}")
    assert await payer(auth, team) == "ann"
    for name in ("bob", "cat"):
        await ann.do("POST", f"/v1/admin/users/{name}/restore")
    assert await payer(auth, team) == "bob"


async def test_a_deleted_team_of_a_deleted_user_counts_for_the_owner_who_restores_it(auth, ann, bob, cat):
    team = await bob.team(cat="owner")
    await bob.do("DELETE", f"/v1/spaces/{team}")
    await ann.do("DELETE", BOB)
    await cat.do("POST", f"/v1/spaces/{team}/restore")
    assert await payer(auth, team) == "cat"
    assert "only owner" in await refusal(ann, "DELETE", "/v1/admin/users/cat")


async def test_a_request_that_began_before_the_deletion_creates_no_team(auth, ann, bob):
    caller = Caller(bob.id, "bob", bob.device, "laptop", 0, False, "bob")
    await ann.do("DELETE", BOB)
    with pytest.raises(Denied):
        await spaces.create_team(auth.services.pool, caller, "crew", Quota())


async def test_administrators_cannot_delete_themselves(auth, ann, bob):
    assert "last administrator" in await refusal(ann, "DELETE", "/v1/admin/users/ann")
    await auth.make_admin(bob)
    assert "ask another administrator" in await refusal(ann, "DELETE", "/v1/admin/users/ann")
    await asyncio.gather(ann.ask("DELETE", BOB), bob.ask("DELETE", "/v1/admin/users/ann"))
    assert await ann.is_in() != await bob.is_in()


async def test_after_seven_days_the_files_go_and_the_logs_stay_verifiable(auth, ann, bob, rights):
    own, team = await bob.space(), await ann.space("crew")
    await ann.do("DELETE", BOB)
    await pass_time(auth, days=8)
    assert "7 days have passed" in await refusal(ann, "POST", f"{BOB}/restore")
    assert (await auth.revocations())["deleted"] == [own]
    await asyncio.gather(sweep(auth.services.pool), sweep(auth.services.pool))
    assert (await auth.as_server("POST", f"/v1/spaces/{own}/purged")).is_success
    assert [each["user"] for each in await ann.get(f"/v1/spaces/{team}/members")] == ["ann"]
    assert await ann.get("/v1/grants") == []
    log = await ann.get("/v1/admin/log")
    assert [each["action"] for each in log["entries"][:2]] == ["user.purge", "user.delete"]
    assert (await auth.as_server("GET", "/v1/log/check")).json() == {"broken": 0}
    assert await auth.sql("select password_hash from users where id = $1", bob.id) == ""


async def test_a_new_account_of_the_name_inherits_nothing(auth, ann, bob, rights):
    old, accounts = bob, {(await auth.claims(bob)).name}
    for _ in range(2):
        space = await old.space()
        await ann.do("DELETE", BOB)
        await pass_time(auth, days=8)
        new = await auth.sign_up("bob")
        (only,) = await new.get("/v1/spaces")
        assert only["id"] != space
        assert await new.get("/v1/grants") == await new.get("/v1/spaces/deleted") == []
        assert len(await new.get("/v1/devices")) == 1
        who = await new.get("/v1/whoami")
        assert (who["user"], who["admin"], who["account"]) == ("bob", False, (await auth.claims(new)).name)
        assert await rights() == {False}
        assert await why_refused(auth, old) == (
            "ACCOUNT_DELETED_FOR_GOOD",
            "an administrator has deleted this account for good",
        )
        assert "not deleted" in await refusal(ann, "POST", f"{BOB}/restore")
        accounts.add(who["account"])
        old = new
    assert len(accounts) == 3


async def test_grants_to_a_deleted_user_or_team_are_marked_while_a_restore_is_possible(auth, ann, bob):
    team = await ann.team()
    for whom, path in (({"to": "bob"}, BOB), ({"team": team}, f"/v1/spaces/{team}")):
        await ann.do("POST", "/v1/grants", space=await ann.space(), root=5, path="x", **whom)
        listed = await ann.get("/v1/grants")
        await ann.do("DELETE", path)
        assert await ann.get("/v1/grants") == [listed[0] | {"to_deleted": True}, *listed[1:]]
        await ann.do("POST", f"{path}/restore")
        assert await ann.get("/v1/grants") == listed
    await ann.do("DELETE", f"/v1/spaces/{team}")
    await auth.sql("update spaces set purge_from = cluster_time() where id = $1", team)
    assert [each["to"] for each in await ann.get("/v1/grants")] == ["bob"]
