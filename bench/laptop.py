#!/usr/bin/env python3
"""laptop.py [--only ROW,...] [--mbit N] [--round-trip-ms N]: a laptop on the internet, beside sshfs. Needs root.

Starts a cluster with TLS and an sshd at one end of a ``packetline``, and mounts both at the other end. Each mount begins
with an empty cache. The rows are files, video, address and copy. Prints a table after about six minutes.
"""

import argparse
import contextlib
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import trustme
from measure import MiB, read_file, sh, write_file
from packetline import SERVER, Ends, packet_line

PROGRAMS = Path(sys.executable).parent
FILES, SSHFS_FILES = 2000, 100
VIDEO_MIB, STREAM_MIB = 212, 32
SEEKS_MIB = (0, 90, 30, 120, 60, 150)  # 6 MiB are read at each
SAVES = 7
READ_BYTES = 64 * 1024

Figures = dict[tuple[str, str], float]  # by row and column


class Site:
    """Ann owns a team space. Bob is a reader of it, and Cat has a grant for its folder ``shared``."""

    def __init__(self, work: Path, ends: Ends, stack: contextlib.ExitStack) -> None:
        self.work, self.ends, self._stack = work, ends, stack
        self.files = work / "files"  # what sshd serves, and what the space gets

    def run(self, user: str, end: tuple[str, ...], program: str, *words: object, **options: object) -> str:
        """Run one of our commands as this user."""
        home = {
            f"XDG_{kind.upper()}_HOME": str(self.work / user / kind)
            for kind in ("config", "cache", "state", "data")
        }
        env = {
            **os.environ,
            **home,
            "SSL_CERT_FILE": str(self.work / "authority.pem"),
            "NO_PROXY": SERVER,
            "no_proxy": SERVER,
        }
        return sh([*end, str(PROGRAMS / program), *map(str, words)], env=env, **options)

    def cv(self, user: str, *words: object, **options: object) -> str:
        """Run ``cv`` beside the servers."""
        return self.run(user, self.ends.server, "cv", *words, **options)

    def start_cluster(self) -> None:
        """Start the servers, make the accounts, and store the files."""
        authority, folder, key = trustme.CA(), self.work / "cluster", self.work / "server.pem"
        authority.cert_pem.write_to_path(self.work / "authority.pem")
        authority.issue_cert(SERVER).private_key_and_cert_chain_pem.write_to_path(key)
        self._stack.callback(self.cv, "ann", "down", "--force", "--dir", folder)
        url = f"https://{SERVER}"
        self.cv(
            "ann", "up", "--dir", folder, "--listen", SERVER, "--url", url, "--certificate", key, "--key", key
        )
        for user in ("ann", "bob", "cat"):
            invitation = ("--invite-file", folder / "secrets/admin-invitation") if user == "ann" else ()
            self.cv(
                user,
                "signup",
                "--server",
                url,
                "--user",
                user,
                "--password-stdin",
                *invitation,
                input="a long password",
            )
            if user == "ann":
                self.cv(user, "admin", "policy", "open")
        self.cv("ann", "space", "create", "team")
        self.cv("ann", "member", "add", "team", "bob", "reader")
        with self.mounted("ann", self.ends.server, "--space", "team") as path:
            shutil.copytree(self.files, path / "shared")
            self.cv("ann", "sync", path)
            self.cv("ann", "grant", path / "shared", "--to", "cat")

    def start_sshd(self) -> None:
        """Start an sshd that accepts one key."""
        work = self.work
        Path("/run/sshd").mkdir(exist_ok=True)
        for name in ("host", "user"):
            sh(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(work / name)])
        (work / "sshd.cfg").write_text(
            f"ListenAddress {SERVER}\nHostKey {work}/host\nAuthorizedKeysFile {work}/user.pub\nStrictModes no\nUsePAM no\n"
            "PermitRootLogin prohibit-password\nPasswordAuthentication no\nPidFile none\nSubsystem sftp internal-sftp\n"
        )
        sshd = subprocess.Popen([*self.ends.server, "/usr/sbin/sshd", "-D", "-f", work / "sshd.cfg"])
        self._stack.callback(sshd.wait)
        self._stack.callback(sshd.terminate)

    @contextlib.contextmanager
    def mounted(self, user: str, end: tuple[str, ...], *options: object) -> Iterator[Path]:
        """A new mount with an empty cache."""
        folder = Path(tempfile.mkdtemp(dir=self.work))
        self.run(user, end, "cvmount", "--cache-dir", folder / "cache", *options, folder / "mount")
        try:
            yield folder / "mount"
        finally:
            self.run(user, end, "cvumount", folder / "mount")
            shutil.rmtree(folder / "cache")

    @contextlib.contextmanager
    def on_laptop(self, column: str) -> Iterator[Path]:
        """The shared folder behind the line, as this column of the table sees it."""
        if column == "sshfs":
            path = Path(tempfile.mkdtemp(dir=self.work))
            options = (
                f"IdentityFile={self.work}/user,StrictHostKeyChecking=no,UserKnownHostsFile={self.work}/known"
            )
            sh([*self.ends.laptop, "sshfs", f"root@{SERVER}:{self.files}", str(path), "-o", options])
            try:
                yield path
            finally:
                sh(["umount", "-l", str(path)])
        elif column == "grantee":
            with self.mounted("cat", self.ends.laptop, "--grant", 1) as path:
                yield path
        else:
            with self.mounted(
                "ann" if column == "owner" else "bob", self.ends.laptop, "--space", "team"
            ) as path:
                yield path / "shared"

    @contextlib.contextmanager
    def only_https(self) -> Iterator[None]:
        """The laptop reaches no port above 443."""
        rule = ["ipproto", "tcp", "dport", "444-65534", "prohibit"]
        sh([*self.ends.laptop, "ip", "rule", "add", *rule])
        try:
            yield
        finally:
            sh([*self.ends.laptop, "ip", "rule", "delete", *rule])


def make_files(top: Path) -> None:
    """Small files of 4 KiB on average, and a video."""
    chance = random.Random(1)
    for number in range(FILES):
        folder = top / "tree" / f"{number // 20:03d}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{number:04d}").write_bytes(chance.randbytes(chance.randint(512, 7680)))
    write_file(top / "video", memoryview(os.urandom(VIDEO_MIB * MiB)), fsync=False)


# --- work of programs --------------------------------------------------------------------------------------


def timed(work: Callable[..., object], *arguments: object) -> float:
    began = time.monotonic()
    work(*arguments)
    return time.monotonic() - began


def read_tree(top: Path, count: int) -> None:
    """Read the first files by name."""
    for folder in sorted((top / "tree").iterdir())[: count // 20]:
        for path in sorted(folder.iterdir()):
            read_file(path)


def play(video: int, start_mib: int, count_mib: int) -> None:
    for at in range(start_mib * MiB, (start_mib + count_mib) * MiB, READ_BYTES):
        assert len(os.pread(video, READ_BYTES, at)) == READ_BYTES


def seek_s(top: Path, shift_mib: int) -> float:
    """The median time for the first MiB at a new position, right after 6 MiB were read at full speed."""
    times = []
    with (top / "video").open("rb") as file:
        for at in SEEKS_MIB:
            times.append(timed(play, file.fileno(), at + shift_mib, 1))
            play(file.fileno(), at + shift_mib + 1, 5)
    return statistics.median(times[1:])


def stream_mb_per_s(top: Path) -> float:
    with (top / "video").open("rb") as file:
        return STREAM_MIB * MiB / 1e6 / timed(play, file.fileno(), VIDEO_MIB - STREAM_MIB, STREAM_MIB)


def saves_during_copy(top: Path, source: Path) -> tuple[float, float]:
    """The median times to save 4 KiB without and with fsync, while the bytes of a copy fill the line."""
    copy = subprocess.Popen(["dd", f"if={source}", f"of={top}/copy", "bs=1M", "status=none"])
    times: dict[bool, list[float]] = {False: [], True: []}
    try:
        time.sleep(3)
        for number in range(SAVES):
            for has_fsync, each in times.items():
                each.append(
                    timed(write_file, top / f"note-{number}-{has_fsync}", os.urandom(4096), has_fsync)
                )
                time.sleep(0.3)
    finally:
        copy.kill()
        copy.wait()
        (top / "copy").unlink()
    return statistics.median(times[False]), statistics.median(times[True])


# --- rows --------------------------------------------------------------------------------------------------

READ, SEEK, STREAM = (
    f"read {FILES:,} small files, s",
    "a seek while streaming, first MiB, s",
    "a stream, MB/s",
)
RELAYED, SAVE, FSYNC = (
    "a stream through the one address, MB/s",
    "a save during a large copy, s",
    "the same with fsync, s",
)
SEEK_OF_ROOT = "a seek on a mount of root, s"
COLUMNS = ("owner", "reader", "grantee", "sshfs")


def files(site: Site) -> Iterator[tuple[str, str, float]]:
    for column in COLUMNS:
        count = SSHFS_FILES if column == "sshfs" else FILES
        with site.on_laptop(column) as top:
            yield READ, column, timed(read_tree, top, count) * FILES / count


def video(site: Site) -> Iterator[tuple[str, str, float]]:
    for column in ("owner", "grantee", "sshfs"):
        with site.on_laptop(column) as top:
            yield STREAM, column, stream_mb_per_s(top)
            if column == "owner":
                yield SEEK_OF_ROOT, column, seek_s(top, 15)
            # Only root can raise this, as our mounts do. Those of users, and sshfs, have the kernel's default.
            device = top.stat().st_dev
            Path(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/read_ahead_kb").write_text("128")
            yield SEEK, column, seek_s(top, 0)


def address(site: Site) -> Iterator[tuple[str, str, float]]:
    with site.only_https(), site.on_laptop("owner") as top:
        yield RELAYED, "owner", stream_mb_per_s(top)


def copy(site: Site) -> Iterator[tuple[str, str, float]]:
    for column in ("owner", "sshfs"):
        with site.on_laptop(column) as top:
            yield from zip(
                (SAVE, FSYNC), (column, column), saves_during_copy(top, site.files / "video"), strict=True
            )


ROWS = {row.__name__: row for row in (files, video, address, copy)}


def print_table(figures: Figures) -> None:
    print(f"| | {' | '.join(COLUMNS)} |\n|---|{'--:|' * len(COLUMNS)}")
    for row in dict.fromkeys(row for row, _ in figures):
        cells = [f"{figures[row, each]:.3g}" if (row, each) in figures else "" for each in COLUMNS]
        print(f"| {row} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default=",".join(ROWS), metavar="ROW,...")
    parser.add_argument("--mbit", type=float, default=20)
    parser.add_argument("--round-trip-ms", type=float, default=40)
    chosen, figures = parser.parse_args(), Figures()
    rows = [ROWS[name] for name in chosen.only.split(",")]
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cv-laptop-", dir="/tmp")))
        work.chmod(0o711)  # for the user of PostgreSQL
        site = Site(
            work, stack.enter_context(packet_line(chosen.round_trip_ms / 1000, chosen.mbit * 1e6)), stack
        )
        make_files(site.files)
        site.start_sshd()
        site.start_cluster()
        for measure in rows:
            for row, column, figure in measure(site):
                figures[row, column] = figure
                print(
                    f"{row}: {column} {figure:.3g} (load {os.getloadavg()[0]:.1f})",
                    file=sys.stderr,
                    flush=True,
                )
    print_table(figures)


if __name__ == "__main__":
    main()
