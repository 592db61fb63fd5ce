"""An archive has the folder of a stopped ``Cluster``, with all that lies beside it, such as devices and backups.

The data folder of PostgreSQL would be large, and only one major version could open it. So an archive has the database
as SQL, and ``thawed`` loads that into the PostgreSQL of this machine.

Sign-ins, links and encrypted backups name the ports of their time, and tokens and the trash expire. So a thawed cluster
runs in a network namespace of its own, where all ports are free, and its clock continues at the time of the archive.
"""

import contextlib
import json
import os
import re
import socket
import subprocess
import tarfile
import tempfile
from pathlib import Path

import pytest

from cloudverge_client.space.copiedfolder import MACHINE_ID
from cloudverge_embedded.backup.restore import only_postgres
from cloudverge_embedded.binaries import find_binaries
from cloudverge_embedded.postgres import create_data_folder
from cloudverge_embedded.postgresuser import postgres_account
from cloudverge_embedded.secretfiles import load_passwords
from cloudverge_embedded.settings import Settings
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional
from tests.fixtures import prefork
from tests.fixtures.clock import Clock
from tests.fixtures.cluster import Cluster
from tests.fixtures.garage import Access
from tests.fixtures.laptop import Laptop
from tests.fixtures.oneaddress import inside

DATA = Path(__file__).with_name("data")
RELEASES = ("311cf2d2", "056b1cea", "3aa67781", "df46313", "b9b78ce", "0ffb782")
BUCKET_ACCESS = Access(3900, f"GK{'0' * 24}", "0" * 64)
LEFT_OUT = re.compile(r"^c/(postgres$|postgres-programs$|logs/|run/)|/mount\.log")
NAMING_THE_PLACE = (
    "database.sql",
    "c/cluster.json",
    "c/secrets/offsite.json",
    "*/*/cloudverge/*/home",
    "*/*/cloudverge/*/place",
    "*/*/cloudverge/*/mount.json",
)
# initdb makes the first role, and older versions of psql do not know these commands.
NOT_REPEATED = re.compile(r"^(CREATE ROLE cloudverge;|\\(un)?restrict \w+)$", re.MULTILINE)
# Without this, the servers would take the database for a restored backup. cv upgrade-database does the same.
SAME_DATABASE = r"""
\connect cloudverge
select format(
    'update %s set place = %L where number = (select max(number) from %1$s)',
    oid::regclass, system_identifier || '/' || oid
) from pg_class, pg_control_system() where relname = 'histories' \gexec
"""


def since(release):
    """This release and all later ones, the newest first."""
    return RELEASES[: RELEASES.index(release) + 1]


def _with_database(cluster, program, *words, **options):
    """Run a program of PostgreSQL on the database of a stopped cluster, which is created if it is missing."""
    folder = Folder(cluster.home)
    folder.make()
    account = postgres_account(folder.postgres)
    binaries = find_binaries(folder.postgres_data, account)
    create_data_folder(folder, binaries, account)
    with only_postgres(folder, Settings.load(folder), binaries) as dsn:
        command = [binaries.program(program), "--dbname", f"{dsn.rpartition('/')[0]}/postgres", *words]
        environment = os.environ | {"PGPASSWORD": load_passwords(folder)["owner"]}  # for further connections
        return subprocess.check_output(command, env=environment, encoding="utf-8", **options)


def now():
    """The time for new programs, in seconds. In ``thawed``, it differs from that of this process."""
    return int(subprocess.check_output(["date", "+%s"]))


def _machine():
    return (read_optional(MACHINE_ID) or b"").decode().strip()


def pack(cluster, facts, name):
    def stored(member):
        if LEFT_OUT.search(member.name):
            return None
        return member.replace(
            uid=0, gid=0, uname="", gname="", deep=False
        )  # each start of a server sets the owners

    (cluster.folder / "database.sql").write_text(NOT_REPEATED.sub("", _with_database(cluster, "pg_dumpall")))
    facts = facts | {"time": now(), "folder": str(cluster.folder), "machine": _machine()}
    (cluster.folder / "facts.json").write_text(json.dumps(facts, indent=1))
    with tarfile.open(DATA / f"{name}.tar.xz", "w:xz", preset=9) as tar:
        for path in sorted(cluster.folder.iterdir()):
            tar.add(path, path.name, filter=stored)


def unpack(name, folder):
    """Returns the facts. The files name ``folder`` and this machine afterwards, as if they had been written here."""
    with tarfile.open(DATA / f"{name}.tar.xz") as tar:
        tar.extractall(folder, filter="fully_trusted")  # the other filters change modes
    facts = json.loads((folder / "facts.json").read_text())
    names = {
        facts["folder"]: str(folder),
        facts["machine"]: _machine(),
        '"host":"home"': f'"host":"{socket.gethostname()}"',
    }
    for pattern in NAMING_THE_PLACE:
        for path in folder.glob(pattern):
            text = path.read_text()
            for then, here in names.items():
                text = text.replace(then, here)
            path.write_text(text)
    return facts


@contextlib.contextmanager
def thawed(name):
    """Yields the stopped cluster and the facts. Meanwhile, this thread and all new programs are in its world."""
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("needs root and /dev/fuse")
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Laptop(apart=True)))
        stack.enter_context(inside(network.enter_servers))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(prefork, "PROGRAMS", {})  # forks would have the network and the date of this machine
        stack.callback(os.umask, os.umask(0o022))
        clock_folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cv-clock-", dir="/tmp")))
        clock_folder.chmod(0o711)
        clock = Clock(clock_folder)
        patch.setenv("LD_PRELOAD", clock.environment["LD_PRELOAD"], prepend=":")
        cluster = stack.enter_context(contextlib.closing(Cluster(2, 2)))
        facts = unpack(name, cluster.folder)
        clock.advance(facts["time"] + 60 - now(), only_the_date=True)
        sql = (cluster.folder / "database.sql").read_text() + SAME_DATABASE
        _with_database(cluster, "psql", "--no-psqlrc", "--set", "ON_ERROR_STOP=1", input=sql)
        yield cluster, facts
