"""Runs a program of the system on one file of a user, confined by bubblewrap.

The program has no network, and sees no other process. It sees the system's programs and fonts, an empty /tmp of limited
size, and its input on stdin. Only stdout comes back. If the sandbox cannot be made, the program does not start.
"""

import os
import subprocess
from pathlib import Path
from typing import Any, Final, NamedTuple

import structlog
import trio

BWRAP: Final = "/usr/bin/bwrap"
NOBODY: Final = 65534
SCRATCH: Final = "/tmp"  # noqa: S108 - that of the sandbox
# Not all of /usr and /etc: clusters and their keys can be in /usr/local or /etc.
VISIBLE: Final = (
    "/usr/bin", "/usr/lib", "/usr/lib64", "/usr/share", "/bin", "/lib", "/lib64", "/etc/alternatives",
    "/etc/ld.so.cache", "/etc/fonts", "/etc/libreoffice", "/var/cache/fontconfig", "/var/lib/libreoffice",
)  # fmt: skip
_MIB: Final = 1024 * 1024

_log = structlog.get_logger()


class Limits(NamedTuple):
    """``memory_bytes``: the address space of each process. ``tasks``: processes and threads."""

    time_s: float
    memory_bytes: int = 2048 * _MIB
    output_bytes: int = 32 * _MIB
    scratch_bytes: int = 256 * _MIB
    tasks: int = 64


class NoSandbox(Exception):
    """The sandbox could not be made, so nothing has run. The text is for the operator."""


def command_for(script: str, limits: Limits, bwrap: str) -> list[str]:
    """The command for a shell script. It prints a zero byte once it is confined, and before that only errors."""
    return [
        # --die-with-parent follows the parent's thread, and trio starts programs from threads that end when idle.
        # So the parent is timeout, which also keeps the limit if the web server is killed.
        "timeout", "--signal=KILL", str(limits.time_s), "nice", "choom", "-n", "1000", "--",
        bwrap, "--unshare-all", "--unshare-user", "--disable-userns", "--cap-drop", "ALL",
        "--die-with-parent", "--new-session",
        *(word for path in VISIBLE for word in ("--ro-bind-try", path, path)),
        "--proc", "/proc", "--dev", "/dev", "--size", str(limits.scratch_bytes), "--tmpfs", SCRATCH,
        "--remount-ro", "/dev", "--remount-ro", "/", "--chdir", SCRATCH,  # both are in memory, without a limit
        "prlimit", f"--as={limits.memory_bytes}", f"--fsize={limits.scratch_bytes}", f"--nproc={limits.tasks}",
        "--nofile=512", "--core=0",
        "sh", "-c", f"exec 2>/dev/null; printf '\\0'; {script}",
    ]  # fmt: skip


class Sandbox:
    """``private``: a folder of the cluster. Nothing runs if it would be visible."""

    def __init__(self, private: Path, bwrap: str = BWRAP) -> None:
        self._private, self._bwrap = private.resolve(), bwrap

    async def run(self, script: str, source: int, limits: Limits) -> bytes:
        """A script's output for the open file ``source``; empty if it fails or passes a limit. Raises NoSandbox."""
        process, output = await self._start(script, source, limits), bytearray()
        assert process.stdout is not None
        try:
            with trio.move_on_after(limits.time_s + 1):
                async for piece in process.stdout:
                    output += piece
                    if len(output) > limits.output_bytes:
                        return b""
                await process.wait()
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                await process.stdout.aclose()
        errors, has_begun, made = output.partition(b"\0")
        if not has_begun:
            raise NoSandbox(errors.decode(errors="replace").strip() or "bubblewrap did not start in time")
        if process.returncode:
            _log.info("a program for previews has failed", status=process.returncode, script=script)
            return b""
        return bytes(made)

    def _check(self) -> None:
        if not os.access(self._bwrap, os.X_OK):
            raise NoSandbox(f"{self._bwrap} is missing: install the package bubblewrap")
        for path in VISIBLE:
            if self._private.is_relative_to(os.path.realpath(path)):
                raise NoSandbox(f"the cluster is in {path}, which the programs can read: move it to /var/lib")

    async def _start(self, script: str, source: int, limits: Limits) -> trio.Process:
        self._check()
        # Root would own the visible files, and have no limit on processes.
        user: dict[str, Any] = {} if os.geteuid() else {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        try:
            return await trio.lowlevel.open_process(
                command_for(script, limits, self._bwrap), stdin=source, stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT, cwd="/", **user,
                # Each arena of malloc takes 64 MiB of the address space.
                env={"PATH": "/usr/bin:/bin", "HOME": SCRATCH, "LANG": "C.UTF-8", "MALLOC_ARENA_MAX": "2"},
            )  # fmt: skip
        except OSError as error:
            raise NoSandbox(f"bubblewrap could not be started: {error}") from error
