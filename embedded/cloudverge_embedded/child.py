"""One child process: start it, detect when it is ready and when it ends, stop it.

This module does not decide when to start a process again; ``restarts`` does. All calls return at once, except the
start of a PostgreSQL that must first end the processes of a killed one.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import msgspec

from cloudverge_embedded.logs import STDERR_FD, tail
from cloudverge_embedded.plan import HOLD, PASSED_FOLDER, ChildSpec, Finished, PostmasterFile, ReadyFile
from cloudverge_embedded.postgres import evict_leftovers
from cloudverge_embedded.processes import Identity, leash
from cloudverge_embedded.restarts import PROVEN_AFTER_S, Phase, Standing, pause_s
from cloudverge_host.datadisks import lacks_disk, note_disk
from cloudverge_host.files import read_foreign, read_optional

OWN_STDERR = Path("/dev/stderr")  # as a log. It is never opened, because under systemd it is a socket.

_REPLACE_LIMIT_S = 15.0  # for a clean end of a process whose command has changed
_KILL_LIMIT_S = 10.0  # only a process stuck in the kernel outlives SIGKILL
_READY_BYTES_MAX = 4096


class _ReadyNote(msgspec.Struct):
    pid: int


class Child:
    """The process of one spec, and its history."""

    def __init__(self, spec: ChildSpec) -> None:
        self.spec = spec
        self.phase = Phase.DOWN
        self.identity: Identity | None = None
        self.requested = False
        self.trouble: str | None = None  # why the last start failed; None: it did not
        self._process: subprocess.Popen[bytes] | None = None
        self._held: subprocess.Popen[bytes] | None = None  # it has done nothing yet, so it does not count
        self._started_s = 0.0
        self._failures = 0
        self._due_s = 0.0
        self._replaced_by_s: float | None = None  # it is ending, because its command has changed

    @property
    def pid(self) -> int | None:
        """The pid while the process runs."""
        return self._process.pid if self._process else None

    @property
    def standing(self) -> Standing:
        """The state for ``restarts``."""
        return Standing(self.spec.name, self.phase, self.spec.needs, self.requested, self._due_s)

    @property
    def is_ready(self) -> bool:
        """Whether the process is ready and stays."""
        return self.phase is Phase.READY and self._replaced_by_s is None

    @property
    def is_dying(self) -> bool:
        """Whether it only seems ready. ``poll`` notices the end of a process only when all its threads have ended."""
        return self.is_ready and self.identity is not None and not self.identity.is_alive()

    @property
    def waits_for_disk(self) -> bool:
        """Whether it cannot start, because its disk is away."""
        return self.phase is Phase.DOWN and lacks_disk(self.spec.data_dir)

    def follow(self, spec: ChildSpec, now_s: float) -> None:
        """Use this spec. A process that runs with another command ends, and starts again."""
        if spec.argv != self.spec.argv:
            self.end(now_s)
        self.spec = spec

    def end(self, now_s: float) -> None:
        """Ask the process to stop. ``poll`` kills it if that takes too long."""
        self.drop_held()
        if self._process:
            self._replaced_by_s = now_s + _REPLACE_LIMIT_S
            self.signal_stop()

    def request(self) -> None:
        """The user wants this process to run now: start without a pause, and forget earlier failures."""
        if self.phase is Phase.DOWN:
            self.requested, self.trouble = True, None
            self._failures, self._due_s = 0, 0.0

    def hold(self) -> None:
        """Let the process load its modules, which is most of its start, and then wait for ``start``."""
        if self._held is None:
            with contextlib.suppress(OSError, subprocess.SubprocessError):  # ``start`` reports it
                self._held = self._launch(is_held=True)

    def drop_held(self) -> None:
        """End the process that waits for ``start``."""
        held, self._held = self._held, None
        if held and held.stdin:
            held.stdin.close()
            held.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):
                held.wait(_KILL_LIMIT_S)

    def _release(self) -> subprocess.Popen[bytes] | None:
        """Let the held process go on, and return it."""
        held, self._held = self._held, None
        if held and held.stdin:
            with held.stdin, contextlib.suppress(BrokenPipeError):  # ``poll`` reports its end
                os.write(held.stdin.fileno(), b"\n")
        return held

    def start(self, now_s: float) -> None:
        """Start the process. If it cannot be started, this counts as a failure."""
        self._started_s = now_s
        try:
            self._process = self._release() or self._launch(is_held=False)
        except (OSError, subprocess.SubprocessError) as error:
            self._failed(f"{self.spec.name} could not be started: {error}", now_s)
            return
        self.identity = Identity.of(self._process.pid)
        self.phase = Phase.STARTING

    def poll(self, now_s: float) -> None:
        """Check whether the process has ended, is ready, or has taken too long."""
        if self._process is None:
            return
        code = self._process.poll()
        if code is not None:
            self._ended(code, now_s)
        elif self._replaced_by_s is not None:
            if now_s > self._replaced_by_s:
                self._process.send_signal(signal.SIGKILL)
            if now_s > self._replaced_by_s + _KILL_LIMIT_S:
                self.requested = True
                self.trouble = (
                    f"{self.spec.name} (pid {self.pid}) does not end although it was killed: "
                    f"check the disk of {self.spec.data_dir}"
                )
        elif self.phase is Phase.STARTING:
            if _is_ready(self.spec, self._process.pid):
                self._became_ready()
            elif now_s > self._started_s + self.spec.start_limit_s:
                self.kill()
                self._failed(f"{self.spec.name} was not ready after {self.spec.start_limit_s:.0f} s", now_s)
        elif now_s > self._started_s + PROVEN_AFTER_S:
            self._failures = 0

    def signal_stop(self) -> None:
        """Ask the process to stop. ``poll`` notices when it has."""
        if self._process:
            self._process.send_signal(self.spec.stop_signal)

    def kill(self) -> None:
        """Kill the process and wait until it is gone."""
        if self._process:
            self._process.send_signal(signal.SIGKILL)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_KILL_LIMIT_S)
            self._process = self.identity = None

    def _launch(self, is_held: bool) -> subprocess.Popen[bytes]:
        ready = self.spec.ready
        if isinstance(ready, ReadyFile):
            ready.path.unlink(missing_ok=True)
        if isinstance(ready, PostmasterFile):
            evict_leftovers(ready.path.parent)
        else:
            self.spec.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            note_disk(self.spec.data_dir)
        return _spawn(self.spec, is_held)

    def _became_ready(self) -> None:
        self.phase, self.requested, self.trouble = Phase.READY, False, None

    def _ended(self, code: int, now_s: float) -> None:
        self._process = self.identity = None
        if self._replaced_by_s is not None:
            self.phase, self._replaced_by_s = Phase.DOWN, None
            self.request()
            return
        if isinstance(self.spec.ready, Finished) and code == 0:
            self._became_ready()
            return
        how = f"was killed by signal {-code}" if code < 0 else f"ended with exit code {code}"
        self._failed(f"{self.spec.name} {how}", now_s)

    def _failed(self, what: str, now_s: float) -> None:
        starting = self.phase is not Phase.READY
        self.phase = Phase.DOWN
        self._failures += 1
        self._due_s = now_s + pause_s(self._failures)
        said = "" if self.spec.log == OWN_STDERR else tail(self.spec.log)
        self.trouble = f"{what}\n--- {self.spec.log}\n{said}" if said and starting else what


def _is_ready(spec: ChildSpec, pid: int) -> bool:
    match spec.ready:
        case ReadyFile(path):
            content = read_foreign(path, _READY_BYTES_MAX)
            try:
                return content is not None and msgspec.json.decode(content, type=_ReadyNote).pid == pid
            except msgspec.DecodeError:
                return False
        case PostmasterFile(path):
            lines = (read_optional(path) or b"").split(b"\n")
            return len(lines) > 7 and lines[0] == str(pid).encode() and lines[7].strip() == b"ready"
        case Finished():
            return False


def _spawn(spec: ChildSpec, is_held: bool) -> subprocess.Popen[bytes]:
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
    log = os.dup(STDERR_FD) if spec.log == OWN_STDERR else os.open(spec.log, flags, 0o600)
    shared = _open_folder(spec.shared_folder)
    account = spec.account
    inherited = _environment() if spec.inherits_environment else {}
    try:
        return subprocess.Popen(
            _with_folder(spec.argv, shared),
            stdin=subprocess.PIPE if is_held else subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=spec.working_folder,
            env=inherited | spec.environment | ({HOLD: "1"} if is_held else {}),
            pass_fds=shared,
            user=account.uid if account else None,
            group=account.gid if account else None,
            extra_groups=[] if account else None,
            umask=0o077,
            preexec_fn=leash(spec.stop_signal, is_confined=account is not None),
        )
    finally:
        for descriptor in (log, *shared):
            os.close(descriptor)


def _open_folder(folder: Path | None) -> tuple[int, ...]:
    return (os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC),) if folder else ()


def _with_folder(argv: Sequence[str], shared: Sequence[int]) -> list[str]:
    """Replace the placeholder in the arguments by the number of the passed descriptor."""
    seen = f"/proc/self/fd/{shared[0]}" if shared else ""
    return [part.replace(PASSED_FOLDER, seen) if seen else part for part in argv]


def _environment() -> dict[str, str]:
    """Our own environment without the variables that would change the behaviour of PostgreSQL or its clients."""
    return {key: value for key, value in os.environ.items() if not key.startswith("PG")}
