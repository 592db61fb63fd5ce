"""Runs gocryptfs.

Secrets go through a pipe. gocryptfs reads its configuration from a private copy, so the servers cannot change the
configuration after it was checked. Its messages can contain decrypted names, so they reach no log.
"""

import json
import os
import select
import shutil
import signal
import socket
import stat
import subprocess
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_host import strictpath
from cloudverge_host.mounts import is_mounted, mounted_at
from cloudverge_mount.kernel.emptymountpoint import guarded
from cloudverge_mount.kernel.mounttable import unmount
from cloudverge_mount.process.openvaults import is_vault_at
from cloudverge_mount.process.runningmounts import runtime_folder
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, Unavailable

# Longer encrypted names are replaced by a hash. The limit leaves bytes for the suffix of a conflict copy.
NAME_BYTES_MAX: Final = 175
WRONG_SECRET: Final = 12  # an exit code of gocryptfs
REQUEST_BYTES_MAX: Final = 5000  # gocryptfs closes its control socket after a longer one
ANSWER_WITHIN_S: Final = 60.0
STOP_WITHIN_S: Final = 4.0
POLL_S: Final = 0.02


def require() -> None:
    """Raise Refused if a program is missing."""
    for program, package in (("gocryptfs", "gocryptfs"), ("setpriv", "util-linux")):
        if shutil.which(program) is None:
            raise Refused(
                Code.NOT_FOUND, f"vaults need {program}, which is not installed: apt install {package}"
            )


@contextmanager
def _private_copy(config: bytes) -> Iterator[Path]:
    """Yield a temporary copy of a configuration, in a folder whose path is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="v", dir=runtime_folder()) as folder:
        file = Path(folder, "gocryptfs.conf")
        if config:
            file.write_bytes(config)
        yield file


def _lines(*secrets: str) -> bytes:
    return b"".join(each.encode(errors="surrogateescape") + b"\n" for each in secrets)


def _failure(code: int, said: bytes) -> CloudVergeError:
    if code == WRONG_SECRET:
        return Denied(Code.NOT_PERMITTED, "the passphrase or recovery key does not open this vault")
    return Refused(
        Code.INVALID, f"gocryptfs failed with exit code {code}: {said.decode(errors='replace').strip()}"
    )


def _changed(config: bytes, options: list[str], *secrets: str) -> bytes:
    with _private_copy(config) as file:
        command = ["gocryptfs", "-q", *options, str(file.parent)]
        try:
            ended = subprocess.run(
                command, input=_lines(*secrets), capture_output=True, timeout=ANSWER_WITHIN_S, check=False
            )
        except subprocess.TimeoutExpired:
            raise _too_slow() from None
        if ended.returncode:
            raise _failure(ended.returncode, ended.stderr)
        return file.read_bytes()


def _too_slow() -> Unavailable:
    return Unavailable(Code.TIMEOUT, f"gocryptfs did not answer within {ANSWER_WITHIN_S:g} s: try again")


def new_config(secret: str) -> bytes:
    """A configuration with a new master key. Equal names are encrypted alike, so that folders merge."""
    return _changed(b"", ["-init", "-deterministic-names", "-longnamemax", str(NAME_BYTES_MAX)], secret)


def with_secret(config: bytes, old: str, new: str) -> bytes:
    """The same master key, encrypted with ``new``. Raises Denied if ``old`` is wrong."""
    return _changed(config, ["-passwd"], old, new)


class SecretPipe:
    """Passes a secret from the command to gocryptfs. Create it, fork the keeper, and only then ask for the secret.

    Python cannot wipe a string from memory. So the keeper never reads the secret, or it could reach swap or a core dump
    while the vault is open.
    """

    def __init__(self) -> None:
        self.read_fd, self._write_fd = os.pipe()

    def feed(self, ask: Callable[[], str]) -> None:
        """In the command: ask for the secret, and write it to the pipe.

        A broken pipe is ignored: the keeper has ended then, and reports the reason itself.
        """
        os.close(self.read_fd)
        with suppress(BrokenPipeError), open(self._write_fd, "wb") as pipe:
            pipe.write(_lines(ask()))

    def is_fed(self) -> bool:
        """In the keeper: wait until the secret is in the pipe, without reading it.

        False if the command has ended without one.
        """
        waiting = select.poll()
        waiting.register(self.read_fd, select.POLLIN)
        return any(events & select.POLLIN for _, events in waiting.poll())


class OpenFile(NamedTuple):
    """An encrypted file that gocryptfs has open. It has one descriptor for each time that a program has opened it."""

    descriptor: int
    path: Path
    device: int
    inode: int
    ctime_ns: int


class Decrypting:
    """A running gocryptfs that shows ``encrypted`` at ``folder``. It dies with the thread that has started it."""

    def __init__(
        self, encrypted: Path, folder: Path, config: bytes, secret: SecretPipe, *, read_only: bool
    ) -> None:
        """Returns when the folder is mounted. Raises CloudVergeError."""
        self._folder, self._device = folder, ""
        # No -badname: with that option, gocryptfs looks decrypted names up in the mount, which asks the servers.
        options = ["-q", "-fg", "-sharedstorage", "-fsname", "vault", *["-ro"] * read_only]
        with _private_copy(config) as file, guarded(folder):
            options += ["-ctlsock", control := str(file.with_name("s"))]
            self._process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", "gocryptfs", *options, "-config", file, encrypted, folder],
                stdin=secret.read_fd,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
            )
            os.close(secret.read_fd)
            self._await_mount()
            self._control = socket.socket(socket.AF_UNIX)
            self._control.connect(control)
            self._answers = self._control.makefile("rb")

    def _await_mount(self) -> None:
        said: deque[bytes] = deque(maxlen=3)
        reader = threading.Thread(target=said.extend, args=(self._process.stderr,), daemon=True)
        reader.start()
        give_up_at = time.monotonic() + ANSWER_WITHIN_S
        while not is_vault_at(self._folder) or (there := mounted_at(self._folder)) is None:
            if (code := self._process.poll()) is not None:
                reader.join(STOP_WITHIN_S)
                raise _failure(code, b" ".join(line.strip() for line in said))
            if time.monotonic() > give_up_at:
                raise _too_slow()
            time.sleep(POLL_S)
        self._device = there.device

    def encrypt(self, path: str) -> str:
        """The encrypted form of a relative path, or "". Blocks while gocryptfs is paused. Raises OSError."""
        return self._ask(EncryptPath=path)

    def decrypt(self, path: str) -> str:
        """The inverse of ``encrypt``."""
        return self._ask(DecryptPath=path)

    def _ask(self, **request: str) -> str:
        if len(text := json.dumps(request).encode()) >= REQUEST_BYTES_MAX:
            return ""
        self._control.sendall(text)
        return str(json.loads(self._answers.readline() or "{}").get("Result", ""))

    def has_open(self, device: int, inodes: Collection[int]) -> bool:
        """Whether one of these encrypted files is open in gocryptfs."""
        return bool(inodes) and any(
            each.device == device and each.inode in inodes for each in self.open_files()
        )

    def open_files(self) -> list[OpenFile]:
        """The regular files that gocryptfs has open. Blocks while the mount with these files does not answer."""
        files = []
        for link in strictpath.glob(Path(f"/proc/{self._process.pid}/fd"), "*"):
            with suppress(OSError):
                if stat.S_ISREG((found := link.stat()).st_mode):
                    files.append(
                        OpenFile(
                            int(link.name), link.readlink(), found.st_dev, found.st_ino, found.st_ctime_ns
                        )
                    )
        return files

    def exit_code(self) -> int | None:
        """The exit code of gocryptfs; None while it runs. It ends by itself after an unmount."""
        return self._process.poll()

    def pause(self) -> None:
        """Stop gocryptfs with SIGSTOP. Programs that use the vault wait until ``resume``."""
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Undo ``pause``."""
        self._process.send_signal(signal.SIGCONT)

    def end(self) -> None:
        """Kill gocryptfs, and unmount.

        It is paused first. SIGKILL alone could cut a write within an encrypted block, whereas SIGSTOP lets the write
        finish.
        """
        self.pause()
        give_up_at = time.monotonic() + STOP_WITHIN_S
        while self._process.poll() is None and time.monotonic() < give_up_at:
            if os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT):
                break
            time.sleep(POLL_S)
        self._process.kill()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_WITHIN_S)
        if is_mounted(self._folder, self._device):
            with suppress(CloudVergeError):  # the next open or close tries again
                unmount(self._folder, lazy=True)
