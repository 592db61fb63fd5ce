"""What users have also stored since 056b1cea: items that have outlasted saves and renames, and a vault."""

import contextlib

from tests.releases.fullhousehold import FullHousehold
from tests.releases.household import Household
from tests.releases.installed import WITH_ITEMS, WITH_MAIL, WITH_OFFSITE
from tests.releases.socialhousehold import SocialHousehold

PASSPHRASE = "five quite random words here"
DRAFTS = ("the first draft", "the second, longer draft")


def household_of(release, programs):
    kinds = ((WITH_ITEMS, ItemHousehold), (WITH_MAIL, SocialHousehold), (WITH_OFFSITE, FullHousehold))
    return next((kind for releases, kind in kinds if release in releases), Household)(release, programs)


class ItemHousehold(SocialHousehold):
    """Ann has made a link to "draft", saved it by a rename, and then called it "letter". Her vault has a diary."""

    def _add_more(self):
        super()._add_more()
        ann, folder = self.laptop, self.laptop.cloud / "letters"
        folder.mkdir()
        (folder / "draft").write_text(DRAFTS[0])
        ann.cv("snapshot", folder, "first")
        self.letter_link = ann.json("link", folder / "draft")
        (folder / "draft.new").write_text(DRAFTS[1])
        (folder / "draft.new").rename(folder / "draft")
        ann.cv("sync", folder)
        (folder / "draft").rename(folder / "letter")
        self._vault(ann, "create", "--key-file", self.folder / "vault key", "--yes")
        with self.open_vault(ann) as plain:
            (plain / "diary").write_text("dear diary")
        ann.cv("sync", ann.cloud)

    def _vault(self, device, verb, *words):
        vault = device.cloud / "private.vault"
        device.run("cv", "vault", verb, vault, *words, "--password-stdin", typed=f"{PASSPHRASE}\n")

    @contextlib.contextmanager
    def open_vault(self, device):
        """The device must be mounted."""
        self._vault(device, "open", plain := device.home / "private")
        try:
            yield plain
        finally:
            device.cv("vault", "close", plain)
