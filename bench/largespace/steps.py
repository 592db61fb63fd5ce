"""The work that is measured. Each step needs ``fill`` to have run, and mounts the space if it needs that."""

import os
import resource
import time

from cloudverge_chunkserver.descriptors import Descriptors
from largespace import table
from largespace.app import SyncApp, browser
from largespace.changes import change, names_in
from largespace.chunks import add_chunks
from largespace.cluster import USER, Cluster, wait_until
from largespace.meter import Meter

# ``trash`` deletes the large folder. ``chunks`` is last, because the scrub of the chunks disturbs all later rows.
ORDER = (
    "fill",
    "walk",
    "wake",
    "opening",
    "app",
    "large_folder",
    "trash",
    "commands",
    "pin",
    "offsite",
    "chunks",
)
PAUSE_S = 70  # the web server closes a space after a minute
DESCRIPTORS = 8192


def _expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise RuntimeError(f"{what}: {found} instead of {wanted}")


class Steps:
    """The methods that ``ORDER`` names."""

    def __init__(self, cluster: Cluster, meter: Meter, files: int, chunks: int) -> None:
        self._cluster, self._meter, self._files, self._chunks = cluster, meter, files, chunks

    def fill(self) -> None:
        """See ``Changer.fill``."""
        with self._meter.row("fill the space"):
            change(self._cluster, lambda other: other.fill(self._files))
        self._cluster.sql("vacuum analyze")  # or autovacuum would do it during a later row

    def walk(self) -> None:
        """Afterwards the mount knows every file."""
        with self._meter.row("first mount"):
            self._cluster.mount()
            self._cluster.sh("ls mnt")
        self._meter.command("`find`, cold", "find mnt | wc -l")
        self._meter.command("`find`, again", "find mnt | wc -l")
        self._meter.command("`du`", "du -s mnt")

    def wake(self) -> None:
        """The mount runs, but hears nothing while another device changes each file of the large folder."""
        cluster = self._cluster
        cluster.mount()
        cluster.sh("cv sync mnt")
        names = names_in(cluster, "flat")
        last = cluster.mountpoint / "flat" / f"{names[-1][1].decode()}.new"
        with cluster.frozen("mount"):
            change(cluster, lambda other: other.touch_and_rename(names))
        with self._meter.row(table.WAKE):
            wait_until(lambda: os.path.exists(last), "the mount shows the last change")
            cluster.sh("date > mnt/awake; sync mnt/awake")
            # The mount loads the changed folder again in the background. That must not count for the next row.
            renamed = cluster.sh("ls -U mnt/flat | grep -c 'new$'")
        self._meter.command("`find` of an unchanged tenth afterwards", "find mnt/top/area-5 | wc -l")
        _expect(int(renamed), len(names) // 2, "renamed files that the mount shows")

    def opening(self) -> None:
        """Only the chunkserver's cache of descriptors, in this process. The chunks of a run are too few to show it."""
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        files, began_s = Descriptors(DESCRIPTORS), time.process_time()
        for chunk in range(self._files // 5):
            files.release(files.acquire((chunk, "crc"), lambda: os.open(os.devnull, os.O_RDONLY)))
        self._meter.record({"name": table.OPENING, "cpu_s": round(time.process_time() - began_s, 2)})
        files.close()

    def app(self) -> None:
        """A sync app has a tenth of the files. Each change is saved through the mount while the app is away."""
        cluster, area = self._cluster, "top/area-1/"
        cluster.mount()
        app = SyncApp(cluster)
        with self._meter.row("app: first scan of a tenth of the files") as result:
            result["folders"] = app.sync(area)
        absences = {table.APP_PAUSE: lambda: time.sleep(PAUSE_S), table.APP_RESTART: cluster.end_web_server}
        for name, stay_away in absences.items():
            stay_away()
            saved = f"{area}project-0/folder-0/{time.time_ns()}.txt"
            cluster.sh(f"date > mnt/{saved}; cv sync mnt")
            wait_until(app.is_answered, "the web server answers")
            with self._meter.row(name) as result:
                result["folders"] = app.sync(area)
                _expect(saved in app.files, True, "the app has found the new file")

    def large_folder(self) -> None:
        """It has a tenth of the files."""
        self._cluster.mount()
        self._meter.command("`ls -l` of a folder with a tenth of the files", "ls -l mnt/flat | wc -l")
        app, page = SyncApp(self._cluster), browser(self._cluster)
        home = page.get("/").headers["location"]
        with self._meter.row("its page in the browser"):
            page.get(f"{home}/flat").raise_for_status()
        with self._meter.row("its PROPFIND"):
            app.listed("flat/")

    def trash(self) -> None:
        """Another device deletes the large folder while this one is not mounted."""
        cluster, names = self._cluster, names_in(self._cluster, "flat")
        self._close_space()
        change(cluster, lambda other: other.remove_folder(b"flat", names))
        with self._meter.row(table.START):
            cluster.mount()
            cluster.sh("test ! -e mnt/flat")
        self._meter.command(table.TRASH, "cv trash mnt")
        count = self._meter.command(table.TRASH_LISTING, f"ls -U mnt/.Trash-{os.getuid()}/files/flat | wc -l")
        _expect(int(count), len(names), "files of the deleted folder")

    def commands(self) -> None:
        """Those whose cost should hardly depend on the size, and the check of all names."""
        cluster, measure = self._cluster, self._meter.command
        cluster.mount()
        measure("`cv status`", "cv status mnt")
        measure("`cv snapshot`", f"cv snapshot mnt/top at-{int(time.time())}")
        measure("`cv history`", "cv history 'mnt/top/area-0/project-0/folder-0/report 0-0-0-0.jpg'")
        measure("`cv log`", "cv log mnt/top/area-0 --limit 3")
        measure(
            "rename the top folder, and back",
            "mv mnt/top mnt/new; cv sync mnt; mv mnt/new mnt/top; cv sync mnt",
        )
        search = f"cv search --cluster cluster --user {USER} 'report 3-0-7-11'"
        with self._meter.row("first `cv search`, which builds the index"):
            cluster.sh(f"{search} || true")  # the answer can be incomplete until then
            wait_until(
                lambda: not cluster.sql("select 1 from meta.name_indexed where not is_built"), "it is built"
            )
        measure("`cv search`", search)
        measure("`cv fsck`", "cv fsck --dir cluster")

    def pin(self) -> None:
        """A hundredth of the files, rounded up to whole projects."""
        cluster = self._cluster
        cluster.mount()
        projects = " ".join(f"mnt/top/area-0/project-{each}" for each in range(-(-self._files // 20_000)))
        self._meter.command("pin a hundredth of the files", f"cv pin {projects}")
        cluster.unmount()
        with (
            cluster.frozen("metaserver", "auth", "chunkserver", "web"),
            self._meter.row("start offline, and read pinned files"),
        ):
            cluster.mount()
            cluster.sh("cat mnt/top/area-0/project-0/folder-9/* | wc -c")
        cluster.unmount()

    def offsite(self) -> None:
        """To a folder."""
        cluster = self._cluster
        cluster.mount()
        cluster.sh(f"cv offsite set {cluster.work}/target --key-file {cluster.work}/key --yes --dir cluster")
        try:
            self._meter.command("first off-site backup", "cv offsite run --dir cluster")
            cluster.sh("date > mnt/small.txt; cv sync mnt")
            self._meter.command("off-site backup after one change", "cv offsite run --dir cluster")
        finally:
            cluster.sh("cv offsite off --dir cluster")

    def chunks(self) -> None:
        """The number of chunks does not depend on that of the files."""
        cluster = self._cluster
        self._close_space()
        add_chunks(cluster, self._chunks)
        cluster.sql("analyze")
        cluster.stop()
        cluster.start()
        self._meter.command(table.FSCK, "cv fsck --dir cluster")
        cluster.mount()
        with self._meter.row("30 s without work, with the chunks"):
            time.sleep(30)

    def _close_space(self) -> None:
        self._cluster.unmount()
        self._cluster.end_web_server()
