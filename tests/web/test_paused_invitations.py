"""A paused invitation works again when its maker's rights return, so administrators must be able to find it."""

from tests.fixtures.cluster import wait_until


def test_the_page_lists_a_paused_invitation_and_revokes_it(ann, bob, cluster):
    cluster.sql("update auth.users set admin = true where name in ($1, $2)", ann.name, bob.name)
    for each in (ann, bob):
        wait_until(lambda each=each: each.get("/admin").status_code == 200, what="the role has arrived")
    bob.post("/admin", data={"do": "invite"})
    ((number,),) = cluster.sql("select max(id) from auth.invites")
    cluster.sql("update auth.users set admin = false where name = $1", bob.name)
    listed = ann.get("/admin/invitations").text
    assert f"invitation {number} by {bob.name}" in listed
    assert f"Paused while {bob.name} is not an active administrator." in listed
    ann.post("/admin/invitations", data={"do": "revoke", "invite": number})
    assert cluster.sql("select 1 from auth.unused_invites where id = $1", number) == []
