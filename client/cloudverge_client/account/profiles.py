"""Profiles: one file for each account that this user has signed in to, and the name of the current one.

    $XDG_CONFIG_HOME/cloudverge/profiles/CLUSTER-USER.json      0600, in a folder of mode 0700
    $XDG_CONFIG_HOME/cloudverge/profiles/current                the name of one of them

A profile is ``Credentials`` without a password. Its refresh token is in the system's keyring, under the path of the
file, or in the file if there is no keyring. A token in the file is newer than one in the keyring.
"""

from pathlib import Path
from typing import Final

import platformdirs
from msgspec.structs import replace

from cloudverge_client.account.credentials import (
    CredentialFile,
    Credentials,
    file_in_cluster_folder,
    file_name,
    no_such_user,
    owner_of,
    user_name,
)
from cloudverge_client.account.keyring import Keyring
from cloudverge_host import strictpath
from cloudverge_host.files import make_folder, write_atomically
from cloudverge_protocol.errors import Code, Unavailable

CURRENT: Final = "current"


class ProfileFile(CredentialFile):
    """The file of one profile, and its secret in the keyring."""

    def __init__(self, path: Path, keyring: Keyring) -> None:
        super().__init__(path)
        self._keyring = keyring

    def load(self) -> Credentials | None:
        """See ``CredentialFile``. Raises Unavailable if the secret is in the keyring, which does not answer."""
        kept = super().load()
        if kept is None or not kept.in_keyring:
            return kept
        token = self._keyring.get(str(self.path))
        if token is None:
            raise Unavailable(
                Code.UNAVAILABLE,
                f"the keyring does not return the sign-in of {kept.user}: unlock it, or run cv login",
            )
        refresh_token, next_token, spare_token = [*token.split(" "), "", ""][:3]
        return replace(kept, refresh_token=refresh_token, next_token=next_token, spare_token=spare_token)

    def save(self, credentials: Credentials) -> None:
        """See ``CredentialFile``. The secret goes to the keyring if there is one."""
        kept = credentials.refresh_token, credentials.next_token, credentials.spare_token
        token = " ".join(kept).rstrip()
        if not token:
            self._keyring.forget(str(self.path))
        taken = bool(token) and self._keyring.put(str(self.path), token)
        if taken:
            credentials = replace(credentials, refresh_token="", next_token="", spare_token="")
        super().save(replace(credentials, in_keyring=taken))


class Profiles:
    """All profiles of the current user of this machine."""

    def __init__(self, folder: Path | None = None, keyring: Keyring | None = None) -> None:
        config = folder or platformdirs.user_config_path("cloudverge")
        self._folder = config / "profiles"
        self._old_folder = config / "credentials"
        self._keyring = keyring or Keyring()

    def file(self, cluster: str, user: str) -> ProfileFile:
        """The file of one profile, whether it exists or not."""
        self._adopt_old()
        return ProfileFile(self._folder / file_name(cluster, user), self._keyring)

    def account(self, cluster: str, user: str, folder: Path | None) -> tuple[str, CredentialFile]:
        """The name and the credentials of ``user``, or of the default user if that is empty.

        ``folder`` is that of a cluster on this machine, if any. The owner of that cluster may lack credentials, because
        the owner's account is created when it is first needed. For any other unknown name, which may be a typing error,
        it raises Refused(NOT_FOUND).
        """
        if folder is None:
            name = user or user_name()
            return name, self.file(cluster, name)
        owner = owner_of(folder, cluster)
        name = user or owner
        profile = self.file(cluster, name)
        if user and strictpath.exists(profile.path):
            return name, profile
        file = file_in_cluster_folder(folder, cluster, name)
        if name != owner and not strictpath.exists(file.path):
            raise no_such_user(name, folder)
        return name, file

    def all(self) -> list[Credentials]:
        """The signed-in profiles, sorted by name, without the secrets in the keyring."""
        return [each for each in self._kept() if each.is_signed_in]

    def current(self) -> Credentials | None:
        """The profile that commands use by default. Its user may have signed out."""
        try:
            name = (self._folder / CURRENT).read_text().strip()
        except OSError:
            return None
        return next((each for each in self._kept() if file_name(each.cluster, each.user) == name), None)

    def authority_of(self, server: str) -> str:
        """The CA certificate that a profile has stored for this server, or empty."""
        return next((each.ca for each in self._kept() if each.server == server and each.ca), "")

    def one_address_of(self, server: str) -> str | None:
        """The one address of a server's cluster. It is "" if there is none, and None if nobody is signed in there."""
        return max((each.one_address for each in self.all() if each.server == server), default=None)

    def _kept(self) -> list[Credentials]:
        self._adopt_old()
        found = (CredentialFile(path).load() for path in sorted(strictpath.glob(self._folder, "*.json")))
        return [profile for profile in found if profile is not None]

    def make_current(self, cluster: str, user: str) -> None:
        """Make this the current profile."""
        name = file_name(cluster, user)
        make_folder(self._folder)
        write_atomically(self._folder / CURRENT, f"{name}\n".encode())

    def _adopt_old(self) -> None:
        """Convert the files of an older version, which had one per cluster and did not contain its URL."""
        for path in sorted(strictpath.glob(self._old_folder, "*.json")):
            self._adopt(CredentialFile(path))

    def _adopt(self, old: CredentialFile) -> None:
        lock = old.try_lock()
        if lock is None:
            return  # another process is doing it
        with lock:
            kept = old.load()
            if kept is None:
                return
            new = ProfileFile(self._folder / file_name(kept.cluster, kept.user), self._keyring)
            if not strictpath.exists(new.path):
                new.save(kept)
            old.remove()
