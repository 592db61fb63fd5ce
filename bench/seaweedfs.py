"""SeaweedFS as a system under test: a master, three volume servers, a filer and ``weed mount``, with two copies.

At fsync, the mount uploads its dirty pages and then sends the entry to the filer (weed/mount/weedfs_file_sync.go).
A volume server flushes only for a request with ``fsync=true`` (weed/topology/store_replicate.go).
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from measure import DATA, write_file
from peer import Peer, out, wait

HOST, MASTER_PORT, VOLUME_PORT, FILER_PORT = "127.0.0.1", 9333, 8080, 8888
GRPC_AFTER = 10_000  # each server also listens this far above its port
FIRST_VOLUME_FILES = 12  # the master makes six volumes at a time, if each has two copies
PREFIX = DATA / "seaweedfs"


def find_weed():
    named = os.environ.get("CLOUDVERGE_TEST_WEED")
    places = [named] if named else ["weed", "/opt/seaweedfs/bin/weed", PREFIX / "bin/weed"]
    return next(filter(None, map(shutil.which, places)), None)


class SeaweedFS(Peer):
    netns = True  # the usual ports are free there, and nothing can leave the machine
    packages = ("fuse3", "iproute2")

    def install(self):
        super().install()
        if find_weed():
            return
        if named := os.environ.get("CLOUDVERGE_TEST_WEED"):
            sys.exit(f"CLOUDVERGE_TEST_WEED names {named}, which is not a program")
        if not shutil.which("micromamba"):
            sys.exit(
                "SeaweedFS is missing: put weed on the PATH, or micromamba, which installs it from conda-forge"
            )
        channel = ("--override-channels", "-c", "conda-forge")
        subprocess.run(["micromamba", "create", "-y", "-p", PREFIX, *channel, "seaweedfs"], check=True)

    def weed(self, *words):
        # It reads settings from the working folder and the home, and writes logs to the temporary folder.
        here = dict(HOME=str(self.root), TMPDIR=str(self.root))
        self.popen([find_weed(), *words], cwd=self.root, env=os.environ | here)

    def server(self, role, port, *words):
        self.weed(role, f"-ip={HOST}", f"-ip.bind={HOST}", f"-port={port}", *words)
        wait(f"SeaweedFS's {role}", lambda: self.listens(port + GRPC_AFTER))

    def servers(self):
        r, master = self.root, f"-master={HOST}:{MASTER_PORT}"
        for folder in ("master", "filer", "data/0", "data/1", "data/2"):
            (r / folder).mkdir()
        alone = ("-peers=none", "-telemetry=false")
        self.server("master", MASTER_PORT, f"-mdir={r}/master", "-defaultReplication=001", *alone)
        for i in range(3):
            self.server("volume", VOLUME_PORT + i, master, f"-dir={r}/data/{i}", "-preStopSeconds=0")
        self.server(
            "filer", FILER_PORT, master, f"-defaultStoreDir={r}/filer", f"-localSocket={r}/filer.sock"
        )

    def cache(self, m):
        return self.root / f"cache-{m.name}"

    def mount(self, m):
        self.cache(m).mkdir(exist_ok=True)
        own = (f"-cacheDir={self.cache(m)}", f"-localSocket={self.root}/{m.name}.sock")
        self.weed("mount", f"-filer={HOST}:{FILER_PORT}", f"-dir={m}", "-replication=001", *own)

    def ready(self):
        """The first write makes the master create volumes. A new master holds most of them back for 15 s."""

        def can_write():
            try:
                write_file(self.mounts[0] / "probe", os.urandom(100_000))
            except OSError:
                return False
            return True

        wait("a first write to SeaweedFS", can_write)
        wait("SeaweedFS's volumes", lambda: len(list(self.root.glob("data/*/*.dat"))) >= FIRST_VOLUME_FILES)

    def forget(self):
        shutil.rmtree(self.cache(self.mounts[0]))

    def version(self) -> str:
        weed = find_weed()
        version = out([weed, "version"]).split()[2]
        from_conda = any(Path(weed).resolve().parents[1].glob("conda-meta/seaweedfs-*.json"))
        return f"SeaweedFS {version}{' (conda-forge)' * from_conda}"

    def note(self):
        return (
            f"{self.version()}: master, 3 volume servers, filer with its embedded "
            "LevelDB, replication 001; fsync returns when two volume servers have the data and the filer has the entry, "
            f"and none of them flushes; all stores and the client's cache on {self.medium}; weed mount, defaults"
        )
