"""The checked options of one mount, for the process that serves it."""

from dataclasses import dataclass, field, fields
from pathlib import Path

from cloudverge_client.account.target import Target
from cloudverge_mount.kernel.mountoptions import MountOptions


@dataclass(frozen=True)
class MountConfig:
    """One mount. Either ``cluster_folder`` (embedded) or ``server_url`` is given."""

    mountpoint: Path
    cluster_folder: Path | None
    server_url: str | None = None
    metaserver: str | None = None
    ca: Path | None = None
    ca_pem: str = field(default="", repr=False)  # pinned in the profile
    user: str = ""
    space: str = ""
    grant: int | None = None
    # The token in --token-file. Empty: a user with credentials on disk.
    machine_token: str = field(default="", repr=False)
    token_file: Path | None = None
    cache_folder: Path | None = None
    options: MountOptions = field(default_factory=MountOptions)
    foreground: bool = False
    uid: int = 0  # the owner that all files show, without preserve_owner
    gid: int = 0
    grant_name: str = ""  # of --grant, until its number is known

    @property
    def shows_shares(self) -> bool:
        """Whether the user's team spaces and shared folders are mounted, too."""
        is_chosen = self.space or self.grant or self.grant_name or self.machine_token or self.cache_folder
        is_for_others = not {"allow_other", "allow_root"}.isdisjoint(self.options.kernel)
        return not (is_chosen or is_for_others or self.options.noshared)

    @property
    def target(self) -> Target:
        """The fields that say what to connect to, and as whom."""
        return Target(**{each.name: getattr(self, each.name) for each in fields(Target)})

    def arguments(self) -> tuple[str, ...]:
        """The arguments of ``cvmount`` that make the same mount later, even if another account is current then."""
        flags = {
            "--cluster": self.cluster_folder, "--server": self.server_url, "--metaserver": self.metaserver,
            "--ca": self.ca, "--user": self.user, "--space": self.space, "--grant": self.grant,
            "--token-file": self.token_file, "--cache-dir": self.cache_folder,
            "-o": ",".join(self.options.words()),
        }  # fmt: skip
        return (
            *(str(part) for flag, value in flags.items() if value for part in (flag, value)),
            str(self.mountpoint),
        )
