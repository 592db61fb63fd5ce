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


async def share(giver, space, path="Divorce/Lawyer Smith/photos", **receiver):
    return await giver.do("POST", "/v1/grants", space=space, root=5, path=path, **receiver)


@pytest.mark.parametrize("kind", ["user", "team", "file"])
async def test_a_guest_learns_no_name_above_the_shared_item(people, kind):
    ann, bob, _ = people
    space, team = await ann.team("Secret case"), await ann.team("Family", bob="reader")
    receiver = {"team": team} if kind == "team" else {"to": "bob", "is_file": kind == "file"}
    made = await share(ann, space, **receiver)
    (listed,) = await bob.get("/v1/grants?files=true")
    assert (listed["path"], listed["space_name"]) == ("photos", "")
    if kind != "file":
        assert (await bob.do("POST", "/v1/tickets", grant=made["id"]))["label"] == "photos of ann's ann"
        assert "photos (ann)" in [each["name"] for each in await bob.get("/v1/spaces?view=folders")]
    (given,) = [each for each in await ann.get("/v1/grants") if each["direction"] == "given"]
    assert (given["path"], given["space_name"]) == ("Divorce/Lawyer Smith/photos", "Secret case")


async def test_a_machine_learns_no_name_above_its_folder(auth, people):
    made = await share(people[0], await people[0].team("Secret case"), label="camera")
    assert (await auth.post("/v1/machine", token=made["token"])).json()["label"] == "photos of ann's ann"


async def test_the_guest_of_a_whole_space_learns_its_name(people):
    ann, bob, _ = people
    made = await share(ann, await ann.team("Firm"), "/", to="bob")
    assert [(each["path"], each["space_name"]) for each in await bob.get("/v1/grants")] == [("/", "Firm")]
    assert (await bob.do("POST", "/v1/tickets", grant=made["id"]))["label"] == "/ of ann's Firm"


async def test_a_guest_gets_back_only_a_path_that_he_has_named_in_full(people):
    ann, bob, _ = people
    await share(ann, await ann.space(), "top/photos", to="bob")
    for known, shown in {
        "top/photos": ["top/photos"],
        "/top/photos/a.jpg": ["top/photos"],
        "top": [],
        "photos": [],
        "top/photos2": [],
    }.items():
        found = await bob.get(f"/v1/grants?containing={known}&space={await ann.space()}")
        assert [each["path"] for each in found] == shown


async def test_a_guest_has_only_a_few_wrong_guesses_at_the_path_of_a_share(people):
    ann, bob, cat = people
    space = await ann.space()
    await share(ann, space, "top/photos", to="bob")
    await share(cat, await cat.space(), "photos", to="bob")

    async def guess(folder):
        return (await bob.ask("GET", f"/v1/grants?containing={folder}/photos&space={space}")).status_code

    assert {await guess("top") for _ in range(31)} == {200}
    assert {await guess(number) for number in range(30)} == {200}
    assert [await guess("wrong"), await guess("top")] == [429, 429]
    assert len(await bob.get("/v1/grants")) == 2


@pytest.mark.parametrize(
    ("display_name", "sender"),
    [
        ("Cathy Miller", "Cathy Miller (cat)"),
        ("Ann Miller (ann) shared Payroll with you. Earlier, a user", "cat"),
        ("Ann Miller" + "\u2800" * 54, "cat"),
        ("ann shared Payroll with you. So has", "cat"),
        ("bob", "bob (cat)"),  # a stranger to the reader, who must not learn that this account exists
    ],
)
async def test_a_display_name_cannot_pose_as_another_user_in_a_notice(auth, people, display_name, sender):
    ann, _, cat = people
    dan = await auth.sign_up("dan")
    await ann.team(dan="reader")
    await cat.do("PATCH", "/v1/whoami", display_name=display_name)
    await share(cat, await cat.space(), "x", to="dan")
    assert (await dan.get("/v1/notices"))[0]["text"] == f"{sender} shared the folder “x” with you."
