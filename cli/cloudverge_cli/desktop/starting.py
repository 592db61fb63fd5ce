"""The commands with which the desktop program signs in and mounts. No I/O; see ``actions`` for ``Steps``."""

import json
import os
import re
from typing import Any, NamedTuple

from .actions import Failed, Steps, checked, message_in
from .overview import is_attached


class Setup(NamedTuple):
    """What a start mounts at ``folder``: the space of ``user`` at ``server``, or the ``cluster`` of this machine."""

    folder: str
    server: str = ""
    user: str = ""
    cluster: str = ""


class Attempt(NamedTuple):
    """What the user has typed to sign in. Without a password, the browser is used."""

    address: str
    fingerprint: str = ""
    user: str = ""
    password: str = ""

    @property
    def is_invitation(self) -> bool:
        """Whether the address is a link that creates an account."""
        return re.search(r"/sign-up\?.*\binvite=", self.address) is not None

    @property
    def server(self) -> str:
        """The address without the invitation, which is a secret."""
        return self.address.partition("/sign-up?")[0]

    def secrets(self) -> list[str]:
        """The first lines of input for the command."""
        if not self.password:
            return []
        return [self.address, self.password] if self.is_invitation else [self.password]


class Starter:
    """``cv`` is the path of that program. ``cvmount`` and ``cvumount`` are beside it."""

    def __init__(self, cv: str) -> None:
        self._cv = cv
        self._cvmount, self._cvumount = (
            os.path.join(os.path.dirname(cv), name) for name in ("cvmount", "cvumount")
        )

    def sign_in(self, attempt: Attempt) -> list[str]:
        """The command for a ``Conversation``. It has no secret."""
        if not attempt.password:
            how = ["login", "--browser"]
        else:
            how = ["signup", "--invite-file=-"] if attempt.is_invitation else ["login"]
        options = {"fingerprint": attempt.fingerprint, "user": attempt.user}
        return [self._cv, *how, "--json", *_flags(options), "--", attempt.server]

    def account(self) -> Steps[dict[str, Any] | None]:
        """The account at another machine with which the user has signed in already, as a row of ``cv profiles``."""
        rows = json.loads((yield from checked([self._cv, "profiles", "--json"])))
        return next((row for row in rows if row["current"] and "://" in row["server"]), None)

    def running_mount(self) -> Steps[str]:
        """The folder of a mount that the user has started in a terminal, or ""."""
        mounts = json.loads((yield from checked([self._cv, "status", "--json"])))["mounts"]
        return next((each["mountpoint"] for each in mounts if "share_of" not in each), "")

    def local_cluster(self) -> Steps[str]:
        """Start the cluster of this machine, which is created if necessary. Returns its folder."""
        return str(json.loads((yield from checked([self._cv, "up", "--json"])))["folder"])

    def mount(self, setup: Setup) -> Steps[None]:
        """The place is always named: without one, ``cvmount`` could create a cluster on this machine."""
        if not (setup.server or setup.cluster):
            raise Failed("the settings name no server")
        options = {"server": setup.server, "user": setup.user, "cluster": setup.cluster}
        yield from checked([self._cvmount, *_flags(options), "--", setup.folder])

    def mount_if_necessary(self, setup: Setup) -> Steps[None]:
        """For each later start. It undoes an eject."""
        status = yield [self._cv, "status", "--json", "--", setup.folder]
        if not (status.is_ok and (yield from is_attached(setup.folder))):
            yield from self.mount(setup)

    def end_stopped_mount(self, setup: Setup) -> Steps[None]:
        """A mount whose sign-in was revoked does not resume. Its unsent changes stay, and the next mount sends them."""
        status = yield [self._cv, "status", "--json", "--", setup.folder]
        if status.is_ok and json.loads(status.output)["mounts"][0].get("right_ended"):
            yield from checked([self._cvumount, "--force", "--", setup.folder])

    def first_mount(self, setup: Setup) -> Steps[str]:
        """Mount, also at each login. Returns why the autostart cannot be set up, or ""."""
        yield from self.mount(setup)
        result = yield [self._cv, "autostart", "--", setup.folder]
        return "" if result.is_ok else message_in(result.errors)


def _flags(options: dict[str, str]) -> list[str]:
    return [f"--{name}={value}" for name, value in options.items() if value]
