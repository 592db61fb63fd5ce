"""The system users that root's servers run as, and how a process becomes one of them for good."""

import ctypes
import os
import pwd
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cloudverge_protocol.errors import Code, Refused

CORE: Final = "cloudverge"  # auth and the metaserver
WEB: Final = "cloudverge-web"
STORE: Final = "cloudverge-store"
GATEWAY: Final = "cloudverge-gateway"  # chunkservers need not see the keys of buckets
NAMES: Final = (CORE, WEB, STORE, GATEWAY)
NO_HOME: Final = "/nonexistent"

_SEARCHED: Final = "/usr/sbin:/sbin:/usr/bin:/bin"  # the PATH of cron lacks the first two
_NO_SHELLS: Final = ("nologin", "false")
_TRIES: Final = 3
_USERADD_LIMIT_S: Final = 60
_FIRST_OPEN_PORT: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_PR_SET_PDEATHSIG: Final = 1
_PR_GET_PDEATHSIG: Final = 2
_PR_SET_KEEPCAPS: Final = 8
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_CAP_NET_BIND_SERVICE: Final = 10
_CAPABILITY_VERSION_3: Final = 0x20080522


@dataclass(frozen=True, slots=True)
class User:
    """A user of this machine."""

    name: str
    uid: int
    gid: int


def find_user(name: str) -> User | None:
    """The user with this name, if there is one."""
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        return None
    return User(name, entry.pw_uid, entry.pw_gid)


def service_uids() -> set[int]:
    """The numbers of those of our users that exist, without root's."""
    return {user.uid for name in NAMES if (user := find_user(name))} - {0}


def ensure_user(name: str) -> User:
    """One of our users, created if it is missing. Raises Refused with the cause and its remedy."""
    user = find_user(name) or _create(name)
    others = {other.uid for each in NAMES if each != name and (other := find_user(each))}
    if user.uid in {0, *others} or user.gid == 0:
        raise Refused(
            Code.INVALID,
            f"the user {name} shares its number with root or another server: give it a number and a group of its own",
        )
    # If this is a person's account, that person would get the cluster's keys.
    if Path(pwd.getpwnam(name).pw_shell).name not in _NO_SHELLS:
        raise Refused(
            Code.INVALID,
            f"somebody can log in as the user {name}: rename that account, or run usermod -s /bin/false {name}",
        )
    return user


def _create(name: str) -> User:
    shell = shutil.which("nologin", path=_SEARCHED) or "/bin/false"
    options = ["--system", "--user-group", "--no-create-home", "--home-dir", NO_HOME, "--shell", shell, name]
    program, why = shutil.which("useradd", path=_SEARCHED) or "useradd", ""
    for _ in range(_TRIES):  # another cluster may be creating the same user
        try:
            done = subprocess.run(
                [program, *options],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_USERADD_LIMIT_S,
            )
            why = " ".join(done.stderr.split())
        except (OSError, subprocess.TimeoutExpired) as error:
            why = str(error)
        if user := find_user(name):
            return user
    raise Refused(
        Code.NOT_PERMITTED,
        f"the user {name} cannot be created ({why}): create it as a system user with its own group and without a shell",
    )


def is_low(port: int) -> bool:
    """Whether listening on this port needs a capability."""
    try:
        return 0 < port < int(_FIRST_OPEN_PORT.read_text())
    except OSError, ValueError:
        return 0 < port < 1024


def become(user: User, *, binds_low_ports: bool = False) -> None:
    """Give up root's rights for good, also for child processes.

    The process must have only one thread. Raises OSError.
    """
    parent, death_signal = os.getppid(), ctypes.c_int()
    _prctl(_PR_GET_PDEATHSIG, ctypes.addressof(death_signal))
    _prctl(_PR_SET_KEEPCAPS, 1)
    os.setgroups([])
    os.setresgid(user.gid, user.gid, user.gid)
    os.setresuid(user.uid, user.uid, user.uid)
    _keep_capabilities(1 << _CAP_NET_BIND_SERVICE if binds_low_ports else 0)
    if binds_low_ports:
        _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_NET_BIND_SERVICE)
    forbid_new_privileges()
    if death_signal.value:  # the change of user has cleared it
        _prctl(_PR_SET_PDEATHSIG, death_signal.value)
        if os.getppid() != parent:
            os._exit(1)


def forbid_new_privileges() -> None:
    """From now on, setuid programs give this process and its children nothing."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def drop_capabilities() -> None:
    """Drop the capabilities of a server once its ports are open.

    Root keeps them, since it may need them for its files.
    """
    if os.geteuid() in service_uids():
        _keep_capabilities(0)


def _keep_capabilities(mask: int) -> None:
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    _check(_LIBC.capset(header, (ctypes.c_uint32 * 6)(mask, mask, mask, 0, 0, 0)))


def _prctl(option: int, first: int, second: int = 0) -> None:
    _check(_LIBC.prctl(option, *map(ctypes.c_ulong, (first, second, 0, 0))))


def _check(result: int) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
