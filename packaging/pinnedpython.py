"""Installs the CPython that the Debian packages bring, and that ``./dev`` takes on a machine without its own.

It is the build of conda-forge. ``python.lock`` has the name and the hash of each archive, but no addresses. The library
rattler downloads them, checks the hashes, and writes the final folder into the files that need it.

``./dev`` runs this file on the system's Python, because there may be no other one yet.
"""

import asyncio
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

import rattler
from rattler.exceptions import InstallerError

LOCK: Final = Path(__file__).with_name("python.lock")
VERSION: Final = (LOCK.parents[1] / ".python-version").read_text().strip()
CHANNEL: Final = rattler.Channel("conda-forge")
PLATFORMS: Final = ("linux-64", "linux-aarch64")
OLDEST_LIBC: Final = "2.28"
# The system has its own libgcc, time zones and CAs. The others serve only tkinter, curses, readline and conda itself.
LEFT_OUT: Final = re.compile(
    r"libgcc|libgomp|_openmp_mutex|tzdata|ca-certificates|tk|ncurses|libedit|ld_impl_.*|python_abi"
)
# Patterns of paths. In them, LIB stands for the standard library.
UNUSED: Final = (
    "conda-meta", "CACHEDIR.TAG", "etc", "share", "ssl", "lib/*.a", "lib/cmake", "lib/pkgconfig", "LIB/site-packages/*",
    "LIB/test", "LIB/idlelib", "LIB/tkinter", "LIB/turtle*", "LIB/curses", "LIB/lib-dynload/*test*",
    "LIB/lib-dynload/xx*", "LIB/lib-dynload/_tkinter*", "LIB/lib-dynload/_curses*", "LIB/lib-dynload/readline*",
)  # fmt: skip
# Updates of the system then reach this Python, and so do the CAs that an operator adds.
OF_THE_SYSTEM: Final = {"ssl/certs": "/etc/ssl/certs", "share/zoneinfo": "/usr/share/zoneinfo"}


def locked_archives() -> list[rattler.RepoDataRecord]:
    """Those for this machine's processor."""
    records = []
    for line in LOCK.read_text().splitlines()[1:]:
        platform, file, digest = line.split()
        if platform == str(rattler.Subdir.current()):
            name, version, build = file.removesuffix(".conda").rsplit("-", 2)
            package = rattler.PackageRecord(
                name, version, rattler.BuildString(build), 0, platform, sha256=bytes.fromhex(digest)
            )
            address = f"{CHANNEL.base_url}{platform}/{file}"
            records.append(rattler.RepoDataRecord(package, file, address, CHANNEL.base_url))
    return records


def install(folder: Path, final: Path) -> None:
    """Fill a new folder with a Python that is meant to run in ``final``. Its licences are in ``licenses``."""
    archives = locked_archives()
    if not archives:
        sys.exit(f"dev: {LOCK.name} has no Python for the processor {os.uname().machine}")
    with tempfile.TemporaryDirectory() as cache:
        try:
            asyncio.run(
                rattler.install(
                    archives, folder, Path(cache), alternative_target_prefix=final, show_progress=False
                )
            )
        except InstallerError as error:
            sys.exit(f"dev: Python {VERSION} could not be installed from conda-forge: {error}")
        for licences in Path(cache).glob("*/info/licenses"):
            shutil.copytree(licences, folder / "licenses" / licences.parents[1].name.rsplit("-", 2)[0])
    remove(folder, *UNUSED)
    for program in (folder / "bin").iterdir():
        if program.name != f"python{VERSION}":
            program.unlink()
    for name, target in OF_THE_SYSTEM.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).symlink_to(target)
    _drop_compiler_paths(folder, final)


def remove(folder: Path, *patterns: str) -> None:
    """Delete files and folders of an installed Python, by patterns like those of ``UNUSED``."""
    for pattern in patterns:
        for path in list(folder.glob(pattern.replace("LIB", f"lib/python{VERSION}"))):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()


def _drop_compiler_paths(folder: Path, final: Path) -> None:
    """These options lack quotes, so pyfuse3 could not be compiled in a clone with a space in its path."""
    option = rf" (-B |-isystem |-I|-L|-Wl,-rpath,|-Wl,-rpath-link,){re.escape(str(final))}[\w/.]*"
    for settings in folder.glob("lib/python*/_sysconfigdata*.py"):
        settings.write_text(re.sub(option, "", settings.read_text(encoding="utf-8")), encoding="utf-8")


def renew_lock() -> None:
    """Pin the newest release of the version in .python-version, with the newest builds of its libraries."""
    lines = ["# Written by ./dev lock --upgrade: the archives of conda-forge that make up the pinned Python."]
    system = rattler.VirtualPackage.detect(
        rattler.VirtualPackageOverrides(libc=rattler.Override.string(OLDEST_LIBC))
    )
    for platform in PLATFORMS:
        wanted = f"python {VERSION}.* *_cp{VERSION.replace('.', '')}"  # not the build without a global lock
        platforms = [rattler.Subdir(platform), rattler.Subdir("noarch")]
        found = asyncio.run(rattler.solve([CHANNEL], [wanted], platforms=platforms, virtual_packages=system))
        for record in sorted(found, key=lambda record: record.file_name):
            if not LEFT_OUT.fullmatch(record.name.normalized):
                assert record.sha256 is not None
                lines.append(f"{record.subdir} {record.file_name} {record.sha256.hex()}")
    LOCK.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["install", folder, final]:
            install(Path(folder), Path(final))
        case ["lock"]:
            renew_lock()
        case _:
            sys.exit("pinnedpython.py is a part of ./dev: run that")
