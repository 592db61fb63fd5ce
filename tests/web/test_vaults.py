"""The page marks a vault, explains why it shows no names, and lists it as one thing."""

from tests.web.test_activity import listed, said

MARK, NOTE = "Vault: encrypted on your devices", "cannot read its names or contents"


def test_only_a_real_vault_is_marked_and_explained(ann):
    def page(path=""):
        return ann.get(f"/files/{ann.space}/{path}").text

    ann.upload("plain.vault/encrypted/notes.txt", b"text")
    ann.upload("file.vault", b"text")
    assert MARK not in page()
    assert NOTE not in page("plain.vault")
    ann.upload("private.vault/encrypted/gocryptfs.conf", b"{}")
    assert (page().count(f'aria-label="{MARK}"'), NOTE in page()) == (1, False)
    assert NOTE in page("private.vault")
    assert NOTE in page("private.vault/encrypted")


def test_recent_activity_and_the_search_show_a_vault_as_one_thing(ann, bob):
    ann.upload("plain.vault/encrypted/private.txt", b"text")
    for name in (
        "encrypted/gocryptfs.conf",
        "encrypted/privateXq",
        "encrypted/Zk/privateYw",
        "writer ann on pc 3f",
    ):
        ann.upload(f"private.vault/{name}", b"{}")
    assert listed(ann, "/recent") == ["private.vault", "private.txt"]
    assert sorted(listed(ann, "/search?name=private")) == ["private.txt", "private.vault"]
    assert said(ann).count(f"{ann.name} changed the vault private.vault.") == 1
    assert "private.vault/" not in ann.get("/activity").text
    assert "private.vault/encrypted/Zk/privateYw" in ann.get(f"/log/{ann.space}").text
    ann.share("private.vault", bob.name, rw="1")
    ann.upload("private.vault/encrypted/privateLater", b"{}")
    assert f"{ann.name} changed the shared vault." in said(bob)
    assert listed(bob, "/recent") == listed(bob, "/search?name=privateL") == []
