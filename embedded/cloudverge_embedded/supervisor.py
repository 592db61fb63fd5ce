"""The process that keeps one cluster running: ``python -m cloudverge_embedded.supervisor FOLDER``.

It has one thread and one loop: wait for a signal or a short time, check the children, start those that are due, write
changes to files. SIGUSR1 means "read the request": the settings may have changed, and all children shall run. SIGTERM
stops everything. The supervisor holds its lock while it runs, and its children die with it, so two sets of servers
never use one folder. It must never wait for a child, except in ``signal.sigtimedwait``.
"""

import contextlib
import os
import signal
import sys
import time
from pathlib import Path

import msgspec

from cloudverge_embedded.backup.daily import daily_backups
from cloudverge_embedded.binaries import find_binaries
from cloudverge_embedded.children import Fleet
from cloudverge_embedded.clusterfile import Report, build_report, keep_endpoints, load_report, save_report
from cloudverge_embedded.diskspace import keep_reserve, with_limits
from cloudverge_embedded.logs import log_event, turn_over
from cloudverge_embedded.plan import DATABASE, POSTGRES, ChildSpec, server_plan
from cloudverge_embedded.ports import Reserved
from cloudverge_embedded.postgres import create_data_folder, evict_leftovers, postgres_spec
from cloudverge_embedded.postgresuser import postgres_account
from cloudverge_embedded.privileges import Privileges
from cloudverge_embedded.processes import Identity, stop
from cloudverge_embedded.restarts import Phase
from cloudverge_embedded.secretfiles import read_dsn, write_server_tokens
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional, write_json
from cloudverge_host.locks import wait_for_lock
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGCHLD)
_LOCK_LIMIT_S = 5.0
_STOP_GRACE_S = 15.0
_BUSY_TICK_S = 0.02
_RESTART_TICK_S = 0.2
_DISK_TICK_S = 1.0
_IDLE_TICK_S = 5.0  # the end of a child and a request come as signals
_LOGS_EVERY_S = 5.0
_COPIES_EVERY_S = 5.0
_CERTIFICATES_EVERY_S = 6 * 3600.0
_LEAP_S = 60.0


class Request(msgspec.Struct):
    """A request of ``cv up``."""

    number: str


class Answer(msgspec.Struct):
    """The result of the request with this number. Without an error, all children are ready."""

    number: str
    error: str | None = None


class Survivor(msgspec.Struct):
    """A child process, stored in case the supervisor is killed."""

    name: str
    identity: Identity
    stop_signal: int


class Supervisor:
    """The loop, and its communication with ``cv up``."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._fleet = Fleet()
        self._reserved = Reserved()
        self._privileges = Privileges(folder)
        self._specs: list[ChildSpec] = []  # before ``Privileges`` has changed them
        self._copies_due_s = 0.0
        self._settings: Settings | None = None
        self._pending: str | None = None
        self._fault: str | None = None  # why there is no plan for the pending request
        self._report: Report | None = None
        self._phases: dict[str, Phase] = {}
        self._logs_due_s = 0.0
        self._backups = daily_backups(folder)
        self._certificates_due_s = time.monotonic() + _CERTIFICATES_EVERY_S
        self._date_offset_s = time.time() - time.monotonic()

    def run(self) -> None:
        """Run until SIGTERM."""
        stop_survivors(self._folder)
        self._take_request()
        while True:
            received = signal.sigtimedwait(SIGNALS, self._tick_s())
            number = received.si_signo if received else 0
            if number in (signal.SIGTERM, signal.SIGINT):
                break
            if number == signal.SIGUSR1:
                self._take_request()
            self._tend_privileges()
            self._fleet.tick(time.monotonic())
            with contextlib.suppress(OSError):  # disk full: try again at the next tick
                self._note_changes()
                self._answer()
            self._turn_logs_over()
            self._renew_certificates()
            if self._settings is not None and self._has_database():
                for backup in self._backups:
                    backup.tick(self._settings, time.monotonic())
        self._stop()

    def _has_database(self) -> bool:
        """Whether the database runs, and is known to be this cluster's. Backups wait for no other child."""
        children = self._fleet.children
        return DATABASE in children and all(
            children[name].is_ready for name in (POSTGRES, DATABASE) if name in children
        )

    def _tick_s(self) -> float:
        if self._pending or self._fleet.is_starting:
            return _BUSY_TICK_S
        if not self._fleet.is_ready:
            return _RESTART_TICK_S
        lacks_disk = any(child.waits_for_disk for child in self._fleet.children.values())
        return _DISK_TICK_S if lacks_disk else _IDLE_TICK_S

    def _take_request(self) -> None:
        content = read_optional(self._folder.request_file)
        self._pending = msgspec.json.decode(content, type=Request).number if content else None
        self._fault = None
        try:
            self._settings, self._specs = load_plan(self._folder)
            specs = self._privileges.apply(self._settings, self._specs)
        except (CloudVergeError, OSError) as error:
            self._fault = str(error)
            return
        self._reserved.keep(self._settings.ports.values())
        self._fleet.follow(specs, self._settings.restart)
        self._fleet.request()

    def _tend_privileges(self) -> None:
        if self._settings is not None and self._privileges.has_new_disk:
            try:
                self._fleet.follow(
                    self._privileges.apply(self._settings, self._specs), self._settings.restart
                )
            except (CloudVergeError, OSError) as error:
                log_event("the user for a disk cannot be chosen", why=str(error))
        if time.monotonic() >= self._copies_due_s:
            self._copies_due_s = time.monotonic() + _COPIES_EVERY_S
            self._privileges.refresh()

    def _answer(self) -> None:
        if self._pending is None:
            return
        if self._fault:
            self._reply(self._fault)
        elif self._fleet.is_ready:
            self._reply(None)
        elif self._fleet.troubles:
            self._reply("\n".join(self._fleet.troubles))
            self._fleet.give_up()

    def _reply(self, error: str | None) -> None:
        if self._pending is not None:
            write_json(self._folder.answer_file, Answer(self._pending, error))
        self._pending = None

    def _note_changes(self) -> None:
        """Write the log and the files when a child has started or ended."""
        for name, child in self._fleet.children.items():
            if self._phases.get(name) is not child.phase:
                self._phases[name] = child.phase
                log_event("child", name=name, phase=child.phase.name, pid=child.pid, trouble=child.trouble)
        pids = {name: child.pid for name, child in self._fleet.children.items()}
        self._publish(pids, os.getpid())

    def _publish(self, pids: dict[str, int | None], supervisor: int | None) -> None:
        if self._settings is None:
            return
        specs = [child.spec for child in self._fleet.children.values()]
        report = build_report(self._settings, read_dsn(self._folder, "owner"), specs, pids, supervisor)
        report["as_root"] = self._privileges.as_root
        report["not_ready"] = [name for name, child in self._fleet.children.items() if not child.is_ready]
        if report == self._report:
            return
        save_survivors(self._folder, self._fleet)
        older = load_report(self._folder) if self._report else None
        save_report(self._folder, keep_endpoints(report, older) if older else report)
        self._report = report

    def _turn_logs_over(self) -> None:
        if time.monotonic() >= self._logs_due_s:
            self._logs_due_s = time.monotonic() + _LOGS_EVERY_S
            for path in strictpath.glob(self._folder.logs, "*.log"):
                turn_over(path)
            keep_reserve(self._folder)

    def _renew_certificates(self) -> None:
        """A cluster may run for years. Its servers load renewed certificates by themselves."""
        offset_s = time.time() - time.monotonic()
        if abs(offset_s - self._date_offset_s) > _LEAP_S:  # those of a wrong date are not valid now
            self._date_offset_s, self._certificates_due_s = offset_s, 0.0
        if self._settings is None or not self._settings.tls or time.monotonic() < self._certificates_due_s:
            return
        self._certificates_due_s = time.monotonic() + _CERTIFICATES_EVERY_S
        try:
            renewed = _ensure_certificates(self._folder, self._settings)
        except (CloudVergeError, OSError) as error:
            log_event("certificates cannot be renewed", why=str(error))
        else:
            if renewed:
                log_event("certificates renewed", servers=renewed)

    def _stop(self) -> None:
        log_event("stopping")
        self._fleet.stop(_STOP_GRACE_S)
        self._reserved.close()
        self._publish({}, None)


def _ensure_certificates(folder: Folder, settings: Settings) -> list[str]:
    from cloudverge_embedded.certificates import (
        ensure_certificates,  # without TLS, its library only takes memory
    )

    return ensure_certificates(folder, settings)


def load_plan(folder: Folder) -> tuple[Settings, list[ChildSpec]]:
    """The settings and the children for them. Creates certificates and the data folder of PostgreSQL if they are
    missing.
    """
    settings = Settings.load(folder)
    if settings is None:
        raise Unavailable(Code.UNAVAILABLE, f"there is no cluster in {folder.root}: create one with cv up")
    if settings.tls:
        _ensure_certificates(folder, settings)
    write_server_tokens(folder, settings.host)
    specs = server_plan(folder, settings, sys.executable)
    if settings.external_database:
        return settings, specs
    account = postgres_account(folder.postgres)
    binaries = find_binaries(folder.postgres_data, account)
    create_data_folder(folder, binaries, account)
    postgres = postgres_spec(folder, settings.ports[POSTGRES], binaries, account, settings.metaservers)
    return settings, [postgres, *with_limits(folder, specs)]


def save_survivors(folder: Folder, fleet: Fleet) -> None:
    """Store the child processes that would survive if the supervisor were killed."""
    survivors = [
        Survivor(name, child.identity, int(child.spec.stop_signal))
        for name, child in fleet.children.items()
        if child.identity
    ]
    write_json(folder.children_file, survivors)


def stop_survivors(folder: Folder) -> None:
    """End the processes of a killed supervisor, so that no server runs twice on one folder."""
    content = read_optional(folder.children_file)
    if content:
        survivors = msgspec.json.decode(content, type=list[Survivor])
        stop([(one.identity, signal.Signals(one.stop_signal)) for one in survivors], _STOP_GRACE_S)
        folder.children_file.unlink()
    evict_leftovers(folder.postgres_data)


def main(arguments: list[str]) -> None:
    """Entry point of the supervisor process."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    folder = Folder(Path(arguments[0]))
    with wait_for_lock(folder.supervisor_lock, _LOCK_LIMIT_S):
        Supervisor(folder).run()


if __name__ == "__main__":
    main(sys.argv[1:])
