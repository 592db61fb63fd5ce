"""The page marks a vault, and explains why it shows no names."""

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
