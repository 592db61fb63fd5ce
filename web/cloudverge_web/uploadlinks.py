"""Links for uploads by people without an account.

Behind each link is a machine token of auth for one folder (``cv grants`` lists it, and ``cv revoke`` ends it). The
token may change the folder, but the people with the link never get it: this server only lets them add files.
"""

import hashlib
import secrets
import unicodedata
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import trio

from cloudverge_client.account.authserver import AuthClient
from cloudverge_client.account.credentials import CLUSTER_ID
from cloudverge_client.account.identity import MachineIdentity
from cloudverge_client.words.utf8names import cut
from cloudverge_protocol.displaynames import may_show
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_web import statefile
from cloudverge_web.devices import Place

INSTRUCTIONS_MAX: Final = 2000
SENDER_BYTES_MAX: Final = 180


class UploadLink(msgspec.Struct, frozen=True):
    """One link: the grant, its token, and what the page says."""

    grant: int
    token: str
    name: str
    by: str
    payer: str = ""  # ``Who.key`` of that user; empty in older links
    instructions: str = ""
    # The words "name not verified" in the language of the link's maker, which are appended to each sender's name. If
    # this is empty, the page asks for no name.
    sender_mark: str = ""

    def __repr__(self) -> str:
        return f"<link for uploads {self.grant}>"

    @property
    def owner(self) -> str:
        """The user name under which the web server opens the link's space. No real user can have this name."""
        return f"link {self.grant}"

    @property
    def place(self) -> Place:
        """The folder that receives the uploads."""
        return Place(0, self.grant)

    def folder_of(self, sender: bytes) -> tuple[bytes, ...]:
        """The subfolder of the link's folder for the files of a sender, or none.

        Brackets are removed from the typed name, so that a sender cannot make it look like the name of a signed-in
        user.
        """
        if not (self.sender_mark and sender):
            return ()
        typed = unicodedata.normalize("NFC", sender[: 4 * SENDER_BYTES_MAX].decode(errors="ignore"))
        words = "".join(each if _fits_a_name(each) else " " for each in typed).lstrip(". ").split()
        name = cut(" ".join(words).encode(), SENDER_BYTES_MAX)
        return ((b"%s (%s)" % (name, self.sender_mark.encode())).lstrip(),)


def _fits_a_name(character: str) -> bool:
    return character in ".,-_&@'\u2019" or (
        unicodedata.category(character)[0] in "LMN" and may_show(character)
    )


class UploadLinks:
    """The links of this web server, in files that are named by a hash of the code in the link."""

    def __init__(self, folder: Path, auth: AuthClient, cluster: str) -> None:
        assert CLUSTER_ID.fullmatch(cluster)
        self._folder, self._auth, self._cluster = folder, auth, cluster

    async def add(self, link: UploadLink, code: str = "") -> str:
        """Store a new link, or replace the one with this code; returns the code."""
        code = code or secrets.token_urlsafe(24)
        await trio.to_thread.run_sync(statefile.save, self._path(code), link)
        return code

    async def find(self, code: str) -> UploadLink:
        """The link with this code. Raises Refused(NOT_FOUND)."""
        try:
            return msgspec.json.decode(
                await trio.to_thread.run_sync(self._path(code).read_bytes), type=UploadLink
            )
        except FileNotFoundError:
            raise Refused(Code.NOT_FOUND, "this link does not exist, or it has ended") from None

    async def announce(self, link: UploadLink) -> None:
        """Notify the link's maker of a new file.

        Errors are ignored: the file is stored, so its upload must not fail.
        """
        with suppress(CloudVergeError):
            await self._auth.ask(
                "POST", "/v1/machine/uploaded", dict, body={"token": link.token}, timeout_s=3.0
            )

    def identity(self, link: UploadLink) -> MachineIdentity:
        """The identity with which the link's space is opened."""
        return MachineIdentity(self._auth, link.token, cluster=self._cluster)

    def _path(self, code: str) -> Path:
        return self._folder / hashlib.sha256(code.encode(errors="replace")).hexdigest()[:40]
