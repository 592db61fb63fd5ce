"""What users have also stored since 3aa67781: mail, notices, display names, favourites, and more kinds of shares."""

import contextlib

import httpx

from tests.auth.smtpserver import SENDER, mailbox
from tests.releases.fullhousehold import FullHousehold
from tests.releases.installed import PASSWORD
from tests.web.browsing import Visitor

ANN, DAVE = "ann@example.org", "dave@example.org"
DISPLAY_NAME = "Ann Miller"


class SocialHousehold(FullHousehold):
    """Ann has a confirmed address and an unused link for a password, and has invited Dave by mail."""

    def _add_more(self):
        super()._add_more()
        ann, cloud = self.laptop, self.laptop.cloud
        (cloud / "for the team").mkdir()
        for path in (cloud / "for the team" / "plan", cloud / "offer"):
            path.write_text(f"the {path.name}")
        ann.cv("sync", cloud)
        self.team_grant = ann.json("grant", cloud / "for the team", "--to", "team:team")
        self.file_grant = ann.json("grant", cloud / "offer", "--to", "bob")
        ann.cv("admin", "directory", "open")
        with self.visitor("ann") as page:
            page.post("/account", data={"display_name": DISPLAY_NAME}).raise_for_status()
            page.post(f"/favourite/{page.space}/offer", data={"on": "1"}).raise_for_status()
            self._set_up_mail(page)

    def _set_up_mail(self, page):
        self.box = box = self._stack.enter_context(mailbox("none"))
        server = f"127.0.0.1:{box.settings['port']}", "--security", "none"
        self.laptop.cv("admin", "mail", "set", *server, "--from", SENDER, "--to", ANN)
        page.post("/email", data={"change": "confirm", "secret": box.secret(ANN, "Test")}).raise_for_status()
        self.laptop.cv("admin", "invite", "create", "--mail", DAVE)
        self.invitation = box.secret(DAVE)
        self.post("/v1/reset/begin", account="ann").raise_for_status()
        self.reset_secret = box.secret(ANN, "new password")
        self.cluster.sql("update auth.mail_links set until = until + interval '1 day'")  # for slow machines

    def post(self, path, **body):
        return httpx.post(self.url + path, json=body, trust_env=False, timeout=60)

    @contextlib.contextmanager
    def visitor(self, user):
        """A browser that is signed in."""
        with Visitor(self.cluster.report["web_url"], user) as page:
            answer = page.post("/sign-in", data={"user": user, "password": PASSWORD})
            page.home = answer.raise_for_status().url.path
            yield page
