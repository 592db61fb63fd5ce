"""An invitation, a share and a notice give and tell no more than their maker chose (I38)."""

import pytest

from tests.fixtures.accounts import PASSWORD

pytestmark = pytest.mark.anyio

# How the administrator bob loses the right to invite, and how he gets it back.
DISMISSALS = {
    "demoted": ("admin = false", "admin = true"),
    "disabled": ("disabled_at = now()", "disabled_at = null"),
    "suspended": ("suspended_at = now()", "suspended_at = null"),
}


@pytest.fixture
async def people(auth):
    found = [await auth.sign_up(name) for name in ("ann", "bob", "cat")]
    for each in found[:2]:
        await auth.make_admin(each)
    return found


async def change_bob(auth, change):
    await auth.sql(f"update users set {change} where name = 'bob'")


async def sign_up(auth, invitation):
    return (
        await auth.post("/v1/signup", user="dan", password=PASSWORD, invite=invitation["invite"])
    ).status_code


@pytest.mark.parametrize("for_admin", [False, True])
@pytest.mark.parametrize("how", DISMISSALS)
async def test_an_invitation_works_only_while_its_maker_may_invite(auth, people, how, for_admin):
    ann, bob, cat = people
    made = await bob.do("POST", "/v1/admin/invites", admin=for_admin)
    await change_bob(auth, DISMISSALS[how][0])
    assert await sign_up(auth, made) == 403
    assert (await cat.ask("POST", "/v1/claim", invite=made["invite"])).status_code == 403
    assert [each["state"] for each in await ann.get("/v1/admin/invites")] == ["paused"]
    await change_bob(auth, DISMISSALS[how][1])
    assert await sign_up(auth, made) == 201


async def test_a_demoted_administrator_cannot_claim_his_own_invitation(people):
    ann, bob, _ = people
    made = await bob.do("POST", "/v1/admin/invites", admin=True)
    await ann.do("PATCH", "/v1/admin/users/bob", admin=False)
    assert (await bob.ask("POST", "/v1/claim", invite=made["invite"])).status_code == 403
    assert not (await bob.get("/v1/whoami"))["admin"]


async def test_accounts_and_roles_outlast_the_dismissal_of_their_inviter(auth, people):
    ann, bob, _ = people
    assert await sign_up(auth, await bob.do("POST", "/v1/admin/invites", admin=True)) == 201
    await ann.do("PATCH", "/v1/admin/users/bob", admin=False, disabled=True)
    assert (await (await auth.log_in("dan")).get("/v1/whoami"))["admin"]


async def test_a_paused_invitation_can_be_revoked_for_good(auth, people):
    ann, bob, _ = people
    made = await bob.do("POST", "/v1/admin/invites")
    await change_bob(auth, "admin = false")
    added = await bob.get(f"/v1/devices/{bob.device}/additions")
    assert [each["id"] for each in added["additions"] if each["kind"] == "invitation"] == [made["id"]]
    await ann.do("DELETE", f"/v1/admin/invites/{made['id']}")
    await change_bob(auth, "admin = true")
    assert await sign_up(auth, made) == 403
