"""Changes the plan of root's cluster, so that its servers run as unprivileged users.

A server that cannot do so runs as root, and ``as_root`` says why. The choice for a server lasts as long as the
supervisor, so a ``cv up`` never restarts it for this reason.
"""

import contextlib
import os
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from cloudverge_embedded.givenfiles import Given
from cloudverge_embedded.plan import AUTH, METASERVER, ChildSpec, ReadyFile
from cloudverge_embedded.secretfiles import read_dsn
from cloudverge_embedded.settings import FRONT, LINKS, WEB, Settings, server_names
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.datadisks import lacks_disk
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_wire import serviceusers
from cloudverge_wire.dsn import for_asyncpg
from cloudverge_wire.handover import ALL, OF_CHUNKSERVER, offer, real_home, take_back
from cloudverge_wire.reach import able_user, last_words, try_as
from cloudverge_wire.serviceusers import CORE, STORE, User, is_low
from cloudverge_wire.unprivileged import command_as, environment_for

_USERS: Final = {AUTH: CORE, METASERVER: CORE, WEB: serviceusers.WEB}
_FURTHER_PORTS: Final = {METASERVER: LINKS, WEB: FRONT}
_CONNECT_LIMIT_S: Final = 10


class Privileges:
    """Chooses the system user for each server of one supervisor."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._trials: dict[tuple[str, Path, bool], User | str] = {}
        self._chosen: dict[tuple[str, Path], User | str] = {}  # a string is the reason for running as root
        self._given: dict[str, Given] = {}
        self._away: list[Path] = []
        self.as_root: list[str] = []

    def apply(self, settings: Settings, specs: Sequence[ChildSpec]) -> list[ChildSpec]:
        """The specs with which the servers start. Raises Unavailable or OSError."""
        if os.geteuid() != 0:
            return list(specs)
        servers, changed, reasons = server_names(settings), [], dict[str, list[str]]()
        self._away = [spec.data_dir for spec in specs if lacks_disk(spec.data_dir)]
        for spec in specs:
            chosen = self._choose(settings, spec) if spec.name in servers else None
            if isinstance(chosen, str):
                reasons.setdefault(chosen, []).append(spec.name)
            changed.append(self._confined(settings, spec, chosen) if isinstance(chosen, User) else spec)
        self.as_root = _in_words(reasons, servers, self._folder)
        return changed

    @property
    def has_new_disk(self) -> bool:
        """Whether a disk that was missing at the last ``apply`` is back, so that its server's user can be tested."""
        return not all(map(lacks_disk, self._away))

    def refresh(self) -> None:
        """Copy renewed certificates to the folders from which the unprivileged servers read them."""
        for given in self._given.values():
            with contextlib.suppress(OSError):  # the next call tries again
                given.refresh()

    def _choose(self, settings: Settings, spec: ChildSpec) -> User | str:
        if spec.data_dir in self._away:
            return self._at(settings, spec.name, [])
        key = spec.name, real_home(spec.data_dir)
        if key not in self._chosen:
            self._chosen[key] = self._examine(settings, spec)
            if isinstance(self._chosen[key], str):
                # If the folder is read-only or in use, the server itself reports that.
                with contextlib.suppress(OSError, Unavailable):
                    take_back(spec.data_dir, _entries_of(spec.name))
        return self._chosen[key]

    def _examine(self, settings: Settings, spec: ChildSpec) -> User | str:
        disk = [real_home(spec.data_dir).parent] if strictpath.is_symlink(spec.data_dir) else []
        user = self._at(settings, spec.name, disk)
        if isinstance(user, str):
            return user
        try:
            if settings.external_database and user.name == CORE:
                _check_database(user, read_dsn(self._folder, "auth"))
            spec.data_dir.mkdir(mode=0o700, exist_ok=True)
            offer(spec.data_dir, user)
            Given(self._folder.given / spec.name, user, spec.argv).make()
        except Refused as obstacle:
            return obstacle.message
        except OSError as error:
            return f"the files for the user {user.name} cannot be written ({error}): free some space, or fix that"
        return user

    def _at(self, settings: Settings, server: str, disk: list[Path]) -> User | str:
        # In another user's folder, root must not change owners: that user could redirect the changes with symlinks, and
        # would lose access to the data.
        if self._folder.root.stat().st_uid:
            return f"the folder belongs to another user: start it as that user, or run chown root {self._folder.root}"
        # Test auth first. An obstacle for auth is one for all servers, and is then reported only once.
        user = self._try(settings, AUTH, self._folder.root)
        for above in (self._folder.root, *disk):
            user = user if isinstance(user, str) else self._try(settings, server, above)
        return user

    def _try(self, settings: Settings, server: str, above: Path) -> User | str:
        name = serviceusers.GATEWAY if server in settings.gateways else _USERS.get(_kind_of(server), STORE)
        is_binding = _binds_low_ports(settings, server)
        if (name, above, is_binding) not in self._trials:
            try:
                found: User | str = able_user(name, above, binds_low_ports=is_binding)
            except Refused as obstacle:
                found = obstacle.message
            self._trials[name, above, is_binding] = found
        return self._trials[name, above, is_binding]

    def _confined(self, settings: Settings, spec: ChildSpec, user: User) -> ChildSpec:
        given = Given(self._folder.given / spec.name, user, spec.argv)
        given.make()
        self._given[spec.name] = given
        is_binding = _binds_low_ports(settings, spec.name)
        argv = command_as(
            user, spec.data_dir, _entries_of(spec.name), given.command, binds_low_ports=is_binding
        )
        return replace(
            spec,
            argv=tuple(argv),
            ready=ReadyFile(given.ready_file),
            # The process starts as root, and PYTHONPATH may include the working folder. So that must not be a folder to
            # which the unprivileged user can write.
            working_folder=Path("/"),
            environment=environment_for(
                spec.name.partition("-")[0].replace("gateway", "chunkserver"), os.environ
            ),
            inherits_environment=False,
        )


def _entries_of(server: str) -> Sequence[str]:
    """What belongs to a server in its data folder."""
    return ALL if _kind_of(server) in _USERS else OF_CHUNKSERVER


def _kind_of(server: str) -> str:
    return METASERVER if server.startswith("metaserver-") else server


def _in_words(reasons: dict[str, list[str]], servers: list[str], folder: Folder) -> list[str]:
    """One message for each reason for running as root, with the names of the servers concerned. Pure."""
    return [
        f"{'the servers' if names == servers else ', '.join(names)} of {folder.root} "
        f"{'run' if names[1:] else 'runs'} as root: {reason}. Then run cv down and cv up"
        for reason, names in reasons.items()
    ]


def _binds_low_ports(settings: Settings, server: str) -> bool:
    names = (server, f"{server}.frames", _FURTHER_PORTS.get(server, ""))
    return any(is_low(settings.ports.get(name, 0)) for name in names)


def _check_database(user: User, dsn: str) -> None:
    """Raise Refused if root can connect to the external database, but ``user`` cannot.

    A DSN can depend on being root, through peer authentication or files such as ``~/.pgpass``.
    """
    trial = ["cloudverge_embedded.privileges"]
    roots = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    for _ in range(2):  # the database may have come up between the two trials
        done = try_as(user, trial, typed=dsn.encode())
        if not done.returncode or try_as(None, trial, typed=dsn.encode(), environment=roots).returncode:
            return
    raise Refused(
        Code.NOT_PERMITTED,
        f"only root can use the external database ({last_words(done)}): set CLOUDVERGE_DSN to one with a "
        f"password, whose files the user {user.name} can read",
    )


async def _connect(dsn: str) -> None:
    # Imported here, as asyncio is below: only the test process needs them, and the supervisor would keep them in
    # memory.
    import asyncpg

    await (await asyncpg.connect(for_asyncpg(dsn), timeout=_CONNECT_LIMIT_S)).close()


if __name__ == "__main__":
    import asyncio

    asyncio.run(_connect(sys.stdin.read()))
