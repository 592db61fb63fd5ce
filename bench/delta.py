#!/usr/bin/env python3
"""delta.py [--work DIR] [ROW...]: what a small change of a large file sends and stores, and what hashing costs.

The tar archive, the disk image and the folder hold files of this machine's /usr. The mails have such files as
attachments. The slides are a ZIP archive of XML and generated photos. Bytes on the network are those of all TCP
connections of the mount. Bytes on disk are those of one copy. Ends with 1 if a limit is missed.
"""

import argparse
import io
import json
import mailbox
import os
import random
import re
import shutil
import statistics
import sys
import tarfile
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from email.message import EmailMessage
from pathlib import Path

from checks import Checks, run
from storage import COPIES, MIB, PROGRAMS, Cluster, cluster

from cloudverge_client.filedata.upload.reuse.index import ROWS_MAX, ReuseIndex, Row
from cloudverge_protocol.ids import ChunkId
from offsite import sent_mib

MB = 1_000_000
CV = PROGRAMS / "cv"


def system_files(size_bytes: int, smallest: int = 1, largest: int = 20 * MB) -> Iterator[Path]:
    """Files of /usr with about this size together."""
    for top in ("/usr/lib", "/usr/bin", "/usr/share"):
        for path in sorted(Path(top).rglob("*")):
            if path.is_file() and not path.is_symlink() and smallest <= path.stat().st_size <= largest:
                yield path
                if (size_bytes := size_bytes - path.stat().st_size) <= 0:
                    return


def status_of(mount: Path) -> dict[str, int]:
    """The numbers in the status of a mount."""
    return dict(json.loads(run(CV, "status", "--json", mount))["mounts"][0])


def traffic(mount: Path, counter: str) -> dict[str, int]:
    """``bytes_sent`` or ``bytes_received`` of each connection of a mount."""
    pid, found = status_of(mount)["pid"], {}
    for line in run("ss", "-tinpHO").splitlines():
        if f"pid={pid}," in line and (count := re.search(rf"\b{counter}:(\d+)", line)):
            found[line.split()[3]] = int(count[1])
    return found


def growth(before: dict[str, int], after: dict[str, int]) -> int:
    """Of two results of ``traffic``."""
    return sum(count - before.get(address, 0) for address, count in after.items())


class Rows:
    """Each public method is a row of the table. ``local``: a folder for the originals."""

    def __init__(self, made: Cluster, local: Path, checks: Checks) -> None:
        self._made, self._local, self._checks = made, local, checks

    def _disk_bytes(self) -> float:
        return (
            sum(path.stat().st_blocks for path in self._made.home.glob("chunkserver-*/**/*.data"))
            * 512
            / COPIES
        )

    @contextmanager
    def _measured(self, what: str, source: Path, limit: float) -> Iterator[None]:
        """The ``with`` stores ``source`` under its name for the second time."""
        self._made.sync()
        sent, stored = traffic(self._made.path, "bytes_sent"), self._disk_bytes()
        yield
        self._made.sync()
        size = int(run("du", "-sb", source).split()[0])
        self._checks.note(what, size / MB, "MB")
        sent_bytes = growth(sent, traffic(self._made.path, "bytes_sent"))
        self._checks.note("  sent", 100 * sent_bytes / size, "%", limit)
        self._checks.note("  stored", 100 * (self._disk_bytes() - stored) / size, "%", limit)
        with self._other_mount() as other:
            run("diff", "-r", source, other / source.name)

    @contextmanager
    def _other_mount(self, *options: str) -> Iterator[Path]:
        path, cache = self._local / "other", self._local / "other-cache"
        run(PROGRAMS / "cvmount", "--cluster", self._made.home, "--cache-dir", cache, *options, path)
        try:
            yield path
        finally:
            run(PROGRAMS / "cvumount", path)
            shutil.rmtree(cache)

    def _save_by_rename(self, source: Path) -> None:
        run("cp", source, self._made.path / "saving")
        (self._made.path / "saving").rename(self._made.path / source.name)

    def tar(self) -> None:
        """Also with a device that pins the file, and an off-site backup."""
        made, source = self._made, self._local / "archive.tar"
        with tarfile.open(source, "w") as archive:
            for path in system_files(165 * MB):
                archive.add(path)
        self._save_by_rename(source)
        made.sync()
        run(
            CV,
            "offsite",
            "set",
            self._local / "target",
            "--key-file",
            self._local / "key",
            "--dir",
            made.home,
        )
        sent_mib(made)
        old = source.read_bytes()
        source.write_bytes(old[: len(old) // 3] + os.urandom(1000) + old[len(old) // 3 :])
        with self._measured("tar, 1 KB inserted, saved by rename", source, 2):
            self._save_by_rename(source)
        self._checks.note("  the next backup", 100 * sent_mib(made) * MIB / len(old), "%", 3)
        with self._other_mount() as other:
            run(CV, "pin", other / source.name)
            received = traffic(other, "bytes_received")
            source.write_bytes(old[: len(old) // 2] + os.urandom(1000) + old[len(old) // 2 :])
            self._save_by_rename(source)
            made.sync()
            run(CV, "pin", other / source.name)
            run("cmp", source, other / source.name)
            fetched = growth(received, traffic(other, "bytes_received"))
        self._checks.note("  the download of a pinning device", 100 * fetched / len(old), "%", 3)

    def again(self) -> None:
        """The second save follows the fsync of the first without a pause."""
        source, first = self._local / "draft", self._local / "first"
        first.write_bytes(old := os.urandom(160 * MB))
        source.write_bytes(old[: 50 * MB] + os.urandom(1000) + old[50 * MB :])
        target, sent = self._made.path / source.name, traffic(self._made.path, "bytes_sent")
        for origin in (first, source):
            run("dd", f"if={origin}", f"of={target}", "bs=1M", "conv=fsync")
        sent_bytes = growth(sent, traffic(self._made.path, "bytes_sent"))
        self._checks.note("new bytes, 1 KB inserted, saved again at once", len(old) / MB, "MB")
        self._checks.note("  sent beyond the first save", 100 * (sent_bytes / len(old) - 1), "%", 2)
        with self._other_mount() as other:
            run("cmp", source, other / source.name)

    def image(self) -> None:
        """debugfs replaces the files, as a program in the machine would."""
        tree, source = self._local / "tree", self._local / "disk.img"
        tree.mkdir()
        for number, path in enumerate(system_files(190 * MB)):
            (tree / str(number // 200)).mkdir(exist_ok=True)
            shutil.copy(path, tree / str(number // 200) / str(number))
        run("mkfs.ext4", "-q", "-b", "4096", "-d", tree, source, "240M")
        run("rsync", "-a", source, self._made.path)
        small = [path for path in sorted(tree.glob("*/*")) if path.stat().st_size < 50_000]
        for path in random.Random(1).sample(small, 20):
            path.write_bytes(b"# edited\n" + path.read_bytes())
            script = f"cd {path.parent.name}\nrm {path.name}\nwrite {path} {path.name}\n"
            run("debugfs", "-w", "-f", "-", source, input=script)
        with self._measured("ext4 image, 20 files edited, rsync -a", source, 2):
            run("rsync", "-a", source, self._made.path)

    def mbox(self) -> None:
        """cp truncates the file, and writes it again."""
        source = self._local / "inbox"
        mails = mailbox.mbox(source)
        for path in system_files(44 * MB, largest=MB):
            mail = EmailMessage()
            mail["Subject"], mail["From"] = str(path), "ann@example.org"
            mail.add_attachment(path.read_bytes(), maintype="application", subtype="octet-stream")
            mails.add(mail)
        mails.flush()
        run("cp", source, self._made.path)
        mails.remove(len(mails) // 3)
        mails.close()
        with self._measured("mbox, one mail removed, rewritten", source, 1):
            run("cp", source, self._made.path)

    def slides(self) -> None:
        """Each member of the archive is compressed by itself, as in PowerPoint."""
        from PIL import Image

        source, photos = self._local / "slides.pptx", []
        for _ in range(30):
            bands = [Image.effect_noise((800, 600), 60).resize((2400, 1800)) for _ in "RGB"]
            Image.merge("RGB", bands).save(photo := io.BytesIO(), "JPEG", quality=80)
            photos.append(photo.getvalue())

        def save(title: str) -> None:
            with zipfile.ZipFile(source, "w", zipfile.ZIP_DEFLATED) as archive:
                for number, photo in enumerate(photos):
                    text = title if number == 10 else f"Slide {number}"
                    archive.writestr(zipfile.ZipInfo(f"ppt/slides/slide{number}.xml"), f"<a:t>{text}</a:t>")
                    archive.writestr(zipfile.ZipInfo(f"ppt/media/image{number}.jpeg"), photo)
            self._save_by_rename(source)

        save("Draft")
        with self._measured("slides with photos, one text changed", source, 5):
            save("The final title")

    def folder(self) -> None:
        """Files of 2 MB or more."""
        source = self._local / "libraries"
        source.mkdir()
        for number, path in enumerate(system_files(150 * MB, 2 * MB, 50 * MB)):
            shutil.copy(path, source / str(number))
        run("cp", "-r", source, self._made.path / "first")
        with self._measured("a folder of large files, copied again", source, 2):
            run("cp", "-r", source, self._made.path)

    def saves(self) -> None:
        """A hundred saves, each with five changes in 32 MiB, beside a fresh copy."""
        source, chance = self._local / "often", random.Random(1)
        data, made = bytearray(chance.randbytes(32 * MIB)), self._made
        stored = self._disk_bytes()
        for _ in range(100):
            for at in chance.sample(range(len(data)), 5):
                data[at : at + 100] = chance.randbytes(150)
            source.write_bytes(data)
            self._save_by_rename(source)
            made.sync()
        self._checks.note(
            "each of 100 saves with 5 changes stores", (self._disk_bytes() - stored) / len(data), "%"
        )
        with self._other_mount("-o", "noreuse") as other:
            run("cp", source, other / "fresh")
        times: dict[str, list[float]] = {"often": [], "fresh": []}
        for name in [*times] * 3:
            with self._other_mount() as other:
                times[name].append(timed(lambda: run("cmp", source, other / name)))
        ratio = statistics.median(times["often"]) / statistics.median(times["fresh"])
        self._checks.note("  time of a cold read / that of a fresh file", ratio, "", 2)

    def memory(self) -> None:
        """The peak of a mount with a full index: new bytes, the same again, and a copy within the mount."""
        source, path = self._local / "new", self._local / "other-cache/blocks/reuse.sqlite3"
        source.write_bytes(os.urandom(512 * MIB))
        path.parent.mkdir(parents=True)
        with closing(ReuseIndex(path)) as index:
            for _ in range(ROWS_MAX // 100_000):
                index.add([Row(b"", os.urandom(32), ((ChunkId(1), 2, 3),)) for _ in range(100_000)])
        self._checks.note("a full index", path.stat().st_size / MB, "MB")
        with self._other_mount() as other:
            for origin, name in ((source, "first"), (source, "second"), (other / "first", "third")):
                run("dd", f"if={origin}", f"of={other / name}", "bs=1M", "conv=fsync")
            status = Path(f"/proc/{status_of(other)['pid']}/status").read_text()
        self._checks.note(
            "  peak memory of the mount", int(status.split("VmHWM:")[1].split()[0]) / 1024, "MiB", 200
        )

    def cost(self) -> None:
        """512 MiB of new bytes until they are stored, in turns with and without reuse."""
        source, found = self._local / "new", dict[str, list[tuple[float, float]]]()
        for option in ("rw", "noreuse") * 3:
            source.write_bytes(os.urandom(512 * MIB))
            with self._other_mount("-o", option) as other:
                os.sync()
                pid = status_of(other)["pid"]
                began = cpu_s(pid)
                took_s = timed(lambda: run("dd", f"if={source}", f"of={other}/new", "bs=1M", "conv=fsync"))
                found.setdefault(option, []).append((512 * MIB / MB / took_s, 2 * (cpu_s(pid) - began)))
                (other / "new").unlink()
        for option, what in (("rw", "new bytes with reuse"), ("noreuse", "new bytes with -o noreuse")):
            speeds, cpu = zip(*found[option], strict=True)
            self._checks.note(what, statistics.median(speeds), "MB/s")
            self._checks.note("  CPU time of the mount", statistics.median(cpu), "s/GiB")


def timed(work: Callable[[], object]) -> float:
    """The seconds of ``work``."""
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s


def cpu_s(pid: int) -> float:
    """The CPU time of a process so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    """Entry point."""
    names = [name for name in vars(Rows) if not name.startswith("_")]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-delta"))
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"of {', '.join(names)}; default: all")
    options, checks = parser.parse_args(), Checks()
    if unknown := set(options.rows) - set(names):
        parser.error(f"there is no row {unknown.pop()}")
    work = options.work.absolute()
    for name in options.rows or names:
        with cluster(work, reuses=True) as made:  # a new one, or a row would reuse the files of another
            (work / "local").mkdir()
            getattr(Rows(made, work / "local", checks), name)()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
