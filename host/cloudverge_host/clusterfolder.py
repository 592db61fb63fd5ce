"""The paths of one cluster: one folder, which can be moved, backed up and deleted as a whole.

Secrets are in ``secrets`` (mode 0700, files 0600). For root, other users may pass through the top folder (0711), but
not list it. This is necessary because PostgreSQL refuses to run as root, and its unprivileged user must reach
``postgres`` below it.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import platformdirs

from cloudverge_host import strictpath
from cloudverge_protocol.errors import file_error

DATA_DIR_VARIABLE = "CLOUDVERGE_DATA_DIR"
ROOT_FOLDER = Path("/var/lib/cloudverge")
CA_NAME = "ca.pem"
REPORT = "cluster.json"
SUPERVISOR_LOCK = "supervisor.lock"


def expanded(path: Path | str) -> Path:
    """A typed path with ~ replaced. As in a shell, ~NAME of no user is a plain name; pathlib would raise."""
    return Path(os.path.expanduser(path))


def default_root() -> Path:
    """The cluster folder if the user gives none."""
    chosen = os.environ.get(DATA_DIR_VARIABLE)
    if chosen:
        return expanded(chosen).absolute()
    return ROOT_FOLDER if os.geteuid() == 0 else platformdirs.user_data_path("cloudverge")


def is_roots_meant(root: Path) -> bool:
    """Whether this is a user's default folder without a cluster, on a machine on which root has one."""
    is_default = os.geteuid() != 0 and root == platformdirs.user_data_path("cloudverge")
    return (
        is_default
        and not os.path.exists(Folder(root).settings_file)
        and os.path.exists(Folder(ROOT_FOLDER).settings_file)
    )


def advice_for(root: Path, usual: str) -> str:
    """What to do if a command finds no cluster in ``root``."""
    return f"for the one in {ROOT_FOLDER}, run this command with sudo" if is_roots_meant(root) else usual


@dataclass(frozen=True, slots=True)
class Folder:
    """The paths in one cluster folder. ``root`` is absolute.

    ``data_name``: of the data folder of PostgreSQL. ``cv restore-backup`` uses another one until it has finished.
    """

    root: Path
    data_name: str = "data"

    @property
    def cluster_file(self) -> Path:
        """The endpoints for clients. Written again whenever a child gets a new pid."""
        return self.root / REPORT

    @property
    def settings_file(self) -> Path:
        """The settings of the cluster. They are written under the up lock."""
        return self.root / "settings.json"

    @property
    def packaged_mark(self) -> Path:
        """Exists if the Debian packages have made the cluster, or have taken it over."""
        return self.root / "packaged"

    @property
    def up_lock(self) -> Path:
        """Held while a ``cv up`` or ``cv down`` works on this cluster."""
        return self.root / "up.lock"

    @property
    def supervisor_lock(self) -> Path:
        """Held by the supervisor while it runs. Contains its pid."""
        return self.root / SUPERVISOR_LOCK

    @property
    def secrets(self) -> Path:
        return self.root / "secrets"

    @property
    def join_token(self) -> Path:
        return self.secrets / "join-token"

    def server_token(self, kind: str) -> Path:
        return self.secrets / f"{kind}-token"

    @property
    def admin_invitation(self) -> Path:
        """A secret that makes one user the first administrator."""
        return self.secrets / "admin-invitation"

    @property
    def ca_certificate(self) -> Path:
        """The certificate of the cluster's CA. Not secret."""
        return self.root / CA_NAME

    @property
    def ca_key(self) -> Path:
        return self.secrets / "ca.key"

    def certificate(self, name: str) -> Path:
        """The certificate of one server."""
        return self.secrets / f"{name}.pem"

    def certificate_key(self, name: str) -> Path:
        return self.secrets / f"{name}.key"

    def bucket_file(self, bucket: str) -> Path:
        """The address, the credentials and the key of a bucket."""
        return self.secrets / f"bucket-{bucket}.json"

    @property
    def passwords(self) -> Path:
        return self.secrets / "postgres-passwords.json"

    def dsn_file(self, role: str) -> Path:
        """The file holding the DSN of ``owner``, ``auth`` or ``meta``."""
        return self.secrets / f"{role}-dsn"

    @property
    def given(self) -> Path:
        """For each server that has a user of its own, copies of its secrets."""
        return self.root / "given"

    @property
    def logs(self) -> Path:
        return self.root / "logs"

    def log_file(self, name: str) -> Path:
        return self.logs / f"{name}.log"

    @property
    def run(self) -> Path:
        """Ready files, pids, and the files with which ``cv up`` and the supervisor communicate."""
        return self.root / "run"

    def ready_file(self, name: str) -> Path:
        return self.run / f"{name}.ready"

    @property
    def children_file(self) -> Path:
        """Pids and start times of the children, needed after the supervisor was killed."""
        return self.run / "children.json"

    @property
    def request_file(self) -> Path:
        return self.run / "request.json"

    @property
    def answer_file(self) -> Path:
        return self.run / "answer.json"

    @property
    def postgres(self) -> Path:
        """Owned by the user that PostgreSQL runs as."""
        return self.root / "postgres"

    @property
    def postgres_data(self) -> Path:
        return self.postgres / self.data_name

    @property
    def reserve_file(self) -> Path:
        """Holds disk space for a start of PostgreSQL after another program has filled the disk."""
        return self.postgres / "reserve"

    @property
    def wal_size_file(self) -> Path:
        """The ``max_wal_size`` that was chosen at the last start."""
        return self.run / "wal-mb"

    @property
    def postgres_restored(self) -> Path:
        """A completely restored data folder, until it replaces the old one."""
        return self.postgres / "restored"

    @property
    def unfinished_restore(self) -> Path:
        """Exists while ``cv restore-backup`` makes a new cluster folder. Contains the path of the backup."""
        return self.root / "restoring"

    @property
    def backups(self) -> Path:
        """The daily backups, if the settings name no other folder. It can be a disk of its own."""
        return self.root / "backups"

    def home_of(self, name: str) -> Path:
        """The data folder of an auth, metaserver or chunkserver child. For an added disk, it is a link."""
        return self.root / name

    def strangers(self) -> list[str]:
        """Files in a folder that does not contain a cluster.

        Files from an interrupted first start do not count, nor does ``lost+found`` on a new disk, nor do disks that
        are mounted for the chunkservers or for backups.
        """
        known = {path.name for path in (self.secrets, self.logs, self.run, self.up_lock)}
        known.add("lost+found")
        disks = (self.backups, *strictpath.glob(self.root, "chunkserver-*"))
        known |= {path.name for path in disks if strictpath.is_mount(path)}
        try:
            found = {path.name for path in self.root.iterdir()}
        except OSError:
            return []  # it does not exist yet, or ``make`` reports the error
        is_begun = strictpath.exists(
            self.up_lock
        )  # checked last: another cv up may be creating a cluster here
        return [] if is_begun or self.settings_file.name in found else sorted(found - known)

    def make(self) -> None:
        """Create the folders of a cluster with the right modes. Existing ones keep their contents."""
        try:
            self.root.mkdir(parents=True, exist_ok=True)
            self.root.chmod(0o711 if os.geteuid() == 0 else 0o700)
            for path in (self.secrets, self.logs, self.run):
                path.mkdir(mode=0o700, exist_ok=True)
                path.chmod(0o700)
        except OSError as error:
            raise file_error(error, f"cannot use the cluster folder {self.root}") from error


def chosen_folder(folder: Path | None) -> Folder:
    """The folder that ``--dir`` names, or the default one."""
    return Folder(expanded(folder).absolute() if folder else default_root())
