"""Old entries of a list are not hidden by many newer ones (I41)."""

import pytest

pytestmark = pytest.mark.anyio


async def test_an_open_invitation_is_listed_behind_a_thousand_newer_ones(auth):
    ann = await auth.sign_up()
    await auth.make_admin(ann)
    oldest = await ann.do("POST", "/v1/admin/invites", admin=True)
    await auth.sql(
        "insert into invites (hash, admin) select sha256(int4send(n)), false from generate_series(1, 1000) n"
    )
    assert (await ann.get("/v1/admin/invites"))[-1]["id"] == oldest["id"]


async def test_all_kept_notices_are_listed(auth):
    ann, bob = await auth.sign_up(), await auth.sign_up("bob")
    space = await ann.space()
    for number in range(101):
        await ann.do("POST", "/v1/grants", space=space, root=5 + number, path=f"folder {number}", to="bob")
    assert len(await bob.get("/v1/notices")) == 101
