"""Finds out whether a server can run as one of our system users, by a trial run as that user.

File modes alone do not tell, because they say nothing about access control lists or containers. Run as a program, this
module is the trial, and prints the first path that it cannot use.
"""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_wire.serviceusers import User, become, ensure_user, find_user
from cloudverge_wire.unprivileged import environment_for

_TRIAL_LIMIT_S: Final = 60
_INSTALL: Final = "install CloudVerge and its Python where all users can read them, such as in /opt"


def able_user(name: str, folder: Path, *, binds_low_ports: bool = False) -> User:
    """The user, if it can run this installation and pass through ``folder``. The caller must have one thread.

    Raises Refused with the cause and its remedy, and Unavailable if the trial has no result.
    """
    python = Path(sys.executable)
    # Look at the modes first, so that no user is created who could not run the server anyway.
    if find_user(name) is None:
        if closed := _closed_above(python):
            raise _no_code(name, python, closed)
        if closed := _closed_above(folder / "data"):
            raise _no_way(name, folder, closed)
    user = ensure_user(name)
    code = [path for path in sys.path[0 if sys.flags.safe_path else 1 :] if os.path.isdir(path)]
    try:
        done = try_as(user, ["cloudverge_wire.reach", str(folder), *code], binds_low_ports=binds_low_ports)
    except PermissionError:
        raise _no_code(name, python, _closed_above(python)) from None
    if done.returncode:
        raise Refused(
            Code.NOT_PERMITTED, f"the user {name} cannot run {python} ({last_words(done)}): {_INSTALL}"
        )
    if not done.stdout:
        return user
    path = Path(os.fsdecode(done.stdout))
    if path == folder:
        raise _no_way(name, folder, _closed_above(folder / "data"))
    raise _no_code(name, path, _closed_above(path))


def try_as(
    user: User | None,
    module: Sequence[str],
    *,
    binds_low_ports: bool = False,
    typed: bytes = b"",
    environment: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[bytes]:
    """Run a module with its arguments as a user, or as ourselves. Raises like ``able_user``, or OSError."""
    try:
        done = subprocess.run(
            [sys.executable, "-P", "-m", *module],
            input=typed,
            capture_output=True,
            cwd="/",
            env=environment or environment_for("trial", os.environ),
            preexec_fn=partial(become, user, binds_low_ports=binds_low_ports) if user else None,
            timeout=_TRIAL_LIMIT_S,
        )
    except subprocess.TimeoutExpired:
        done = None
    except subprocess.SubprocessError:
        raise Refused(
            Code.NOT_PERMITTED,
            "root cannot become another user here: give this container a range of users, and the capabilities "
            "SETUID, SETGID and NET_BIND_SERVICE",
        ) from None
    # A compromised server of that user can stop or kill the trial. That must not raise Refused, which would make the
    # supervisor start the server as root.
    if done is None or done.returncode < 0:
        raise Unavailable(Code.UNAVAILABLE, f"the trial run of {module[0]} did not finish: try again")
    return done


def last_words(done: subprocess.CompletedProcess[bytes]) -> str:
    """The last line of a trial's errors."""
    return done.stderr.decode(errors="replace").strip().rpartition("\n")[2]


def _no_code(name: str, path: Path, closed: Path | None) -> Refused:
    why = f", because {closed} is private" if closed else ""
    return Refused(Code.NOT_PERMITTED, f"the user {name} cannot read {path}{why}: {_INSTALL}")


def _no_way(name: str, folder: Path, closed: Path | None) -> Refused:
    return Refused(
        Code.NOT_PERMITTED,
        f"the user {name} cannot reach {folder}: move it below a folder that all users can enter, such as /var/lib "
        f"or /mnt, or let them pass through {closed or 'the folders above it'}",
    )


def _closed_above(path: Path) -> Path | None:
    """The first folder above a path that is closed to other users by its mode."""
    for above in (*reversed(path.parents), *reversed(path.resolve().parents)):
        if not above.stat().st_mode & stat.S_IXOTH:
            return above
    return None


def _code_in(place: str) -> Iterator[str]:
    """Yield the paths to test in a folder of ``sys.path``: each library's folder, and all our own files.

    Our files are tested singly, because an upgrade may have written some of them with a stricter umask.
    """
    yield place
    for entry in os.scandir(place):
        if entry.name.isidentifier() and entry.name != "__pycache__" and entry.is_dir():
            yield entry.path
        if entry.name.startswith("cloudverge_"):
            for above, folders, files in os.walk(entry.path):
                folders[:] = [name for name in folders if name != "__pycache__"]
                yield from (os.path.join(above, name) for name in (*folders, *files))


def first_unusable(folder: str, code: Sequence[str]) -> str:
    """The first path that this process cannot use; "": there is none."""
    for path in (path for place in code for path in _code_in(place)):
        if not os.access(path, os.R_OK | (os.X_OK if os.path.isdir(path) else 0)):
            return path
    return "" if os.access(folder, os.X_OK) else folder


if __name__ == "__main__":
    sys.stdout.buffer.write(os.fsencode(first_unusable(sys.argv[1], sys.argv[2:])))
