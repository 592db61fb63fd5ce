"""The folder names of shares in apps."""

import pytest

from cloudverge_wire.migrate import load_migrations

pytestmark = pytest.mark.anyio


async def give(giver, path):
    return (await giver.do("POST", "/v1/grants", space=await giver.space(), root=5, path=path, to="bob"))[
        "id"
    ]


async def names(user):
    return {each["grant"]: each["name"] for each in await user.get("/v1/spaces?view=folders")}


async def test_shares_keep_their_names_of_before_the_upgrade_although_one_is_revoked_at_once(auth):
    ann, bob = await auth.sign_up("ann"), await auth.sign_up("bob")
    ended, private, club = [await give(ann, f"/{above}/docs") for above in ("ended", "private", "club")]
    await ann.team("docs", bob="editor")
    await ann.do("DELETE", f"/v1/grants/{ended}")
    (migration,) = [each for each in load_migrations("cloudverge_auth") if "share_names" in each.name]
    before = "drop table share_names; drop function name_shares; drop index grants_ever_received;"
    await auth.services.pool.execute(before + migration.sql)
    await ann.do("DELETE", f"/v1/grants/{private}")
    new = await give(ann, "/new/docs")
    assert await names(bob) == {0: "docs (ann)", club: "docs (ann) 3", new: "docs (ann) 5"}


async def test_the_name_of_a_share_fits_a_file_system(auth):
    ann, bob = await auth.sign_up("ann"), await auth.sign_up("bob")
    long, whole = await give(ann, "/" + "ä" * 127), await give(ann, "/")
    assert await names(bob) == {long: "ä" * 121 + " (ann)", whole: "ann (ann)"}


async def test_a_name_does_not_depend_on_whether_it_was_asked_for_before_a_revocation(auth):
    ann, bob = await auth.sign_up("ann"), await auth.sign_up("bob")
    private, club = await give(ann, "/private/docs"), await give(ann, "/club/docs")
    await ann.do("DELETE", f"/v1/grants/{private}")
    assert await names(bob) == {club: "docs (ann) 2"}


async def test_the_requests_of_an_idle_mount_lock_no_user(auth):
    ann = await auth.sign_up()
    await ann.do("POST", "/v1/spaces", name="team")
    (team,) = await ann.get("/v1/spaces?view=folders")
    locker = await auth.sql("select xmax::text from users")
    assert await ann.get("/v1/spaces?view=folders") == [team]
    await ann.do("POST", "/v1/tickets", space="")
    assert await auth.sql("select xmax::text from users") == locker
