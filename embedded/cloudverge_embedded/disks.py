"""``cv add-disk``: a further disk of this machine becomes a chunkserver of its own.

The data folder of that chunkserver is a link to a folder on the disk. Nothing else knows the path, so a cluster that is
restored elsewhere starts with plain folders. Without the disk, the link leads nowhere, and so nothing can be written to
the empty mountpoint.
"""

import itertools
import os
import random
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer
from msgspec.structs import replace

from cloudverge_embedded.clusterfile import reasons_for_root
from cloudverge_embedded.launcher import bring_up
from cloudverge_embedded.operatorclient import ClusterFolder
from cloudverge_embedded.ports import settle_ports
from cloudverge_embedded.settings import Settings, Wish, chunkserver_names
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder, advice_for, chosen_folder, expanded
from cloudverge_host.datadisks import forget_disk, lacks_disk, missing_in_words, place_of
from cloudverge_host.drives import drives_of, virtual_warning
from cloudverge_host.files import read_optional, sync_path, write_atomically, write_json
from cloudverge_host.locks import holder_of, wait_for_lock
from cloudverge_host.mounts import filesystem_of
from cloudverge_host.nodefolder import NodeFolder
from cloudverge_host.serverfolder import MEMBERSHIP, REJOIN
from cloudverge_protocol.errors import Code, Refused, Unavailable, file_error

_LOCK_LIMIT_S: Final = 240.0
_OWNER: Final = "cluster.id.json"  # the chunkserver writes its membership only when it has started
_PREFIX: Final = "chunkserver-"


class _Owner(msgspec.Struct):
    cluster: str


def add_disk(
    disk: Annotated[
        Path, typer.Argument(metavar="DIR", help="Where the disk is mounted, or a folder on it.")
    ],
    folder: ClusterFolder = None,
) -> None:
    """Store files on another disk of this machine, too. Existing files get a copy there.

    Also for a disk that this cluster has used before. cv remove-node takes a disk out again.
    """
    cluster = chosen_folder(folder)
    _settings(cluster)
    with wait_for_lock(cluster.up_lock, _LOCK_LIMIT_S):
        settings, disk = _settings(cluster), _checked(cluster, disk)
        home = _home_on(disk, settings)
        name = _name_for(cluster, settings, disk, home)
        if home is None:
            _check_apart(cluster, settings, disk)
        elif name in chunkserver_names(settings) and _is_same(cluster.home_of(name), home):
            raise Refused(Code.EXISTS, f"{disk} is in this cluster already, as {name}: cv nodes shows it")
        # with a port that is in use, the whole cluster would not start any more
        settle_ports(_with(settings, name), settings.ports, random.SystemRandom())
        neighbour = _on_same_drive(cluster, settings, disk, name)
        attach_disk(cluster, disk)
        is_running = holder_of(cluster.supervisor_lock) is not None
    if is_running:
        for reason in reasons_for_root(bring_up(cluster.root, Wish())):
            typer.echo(reason, err=True)
    typer.echo(f"{disk} is now {name} of the cluster in {cluster.root}")
    when = "now" if is_running else "after cv up"
    if neighbour:
        typer.echo(
            f"warning: {disk} is on the same physical disk as {neighbour}, and is lost with it. It adds no safety: "
            "for that, add another disk or run cv add-node",
            err=True,
        )
    else:
        typer.echo(
            f"files that have several copies on one disk get one there {when}: cv nodes shows how full it is"
        )
        if warning := virtual_warning(disk):
            typer.echo(warning, err=True)
    if settings.replicas == 1:
        typer.echo("new spaces keep only one copy: for two, run cv up --replicas 2 and cv copies 2")


def attach_disk(folder: Folder, disk: Path) -> str:
    """Give a disk to the cluster; returns the name of its chunkserver, which starts with the next ``cv up``.

    A data folder of this cluster on the disk is used again, with its contents. Another call changes nothing, or
    finishes an interrupted one. The caller keeps ``cv up`` away meanwhile. Raises Refused for an unusable folder.
    """
    settings, disk = _settings(folder), _checked(folder, disk)
    home = _home_on(disk, settings)
    name = _name_for(folder, settings, disk, home)
    link = folder.home_of(name)
    try:
        if home is None:
            home = _make_home(disk / name, settings)
        if not _is_same(link, home):
            if strictpath.exists(home / MEMBERSHIP):
                write_atomically(home / REJOIN, b"")
            # A mountpoint exists without its disk, too. A path through one of its folders does not.
            _link(
                link, home / "chunks" / ".." if home == disk and strictpath.is_dir(home / "chunks") else home
            )
    except OSError as error:
        raise file_error(error, f"cannot store files in {disk}") from error
    if (new := _with(settings, name)) != settings:
        new.save(folder)
    return name


def detach_disk(folder: Folder, name: str) -> None:
    """End the chunkserver of a disk in a running cluster for good. Its folder on the disk stays."""
    with wait_for_lock(folder.up_lock, _LOCK_LIMIT_S):
        settings = _settings(folder)
        replace(settings, removed=tuple(sorted({*settings.removed, _number(name)}))).save(folder)
    try:
        bring_up(folder.root, Wish())
    finally:
        forget_disk(home := folder.home_of(name))
        if strictpath.is_symlink(home):
            home.unlink()


def disks_of(folder: Folder) -> dict[str, Path]:
    """The data folders on added disks and on missing ones, by the names of their chunkservers."""
    settings = Settings.load(folder)
    homes = [folder.home_of(name) for name in chunkserver_names(settings)] if settings else []
    return {home.name: place_of(home) for home in homes if strictpath.is_symlink(home) or lacks_disk(home)}


def missing_disks(folder: Folder) -> list[str]:
    """A message for each disk that is away."""
    return [missing_in_words(home) for home in map(folder.home_of, disks_of(folder)) if lacks_disk(home)]


def _settings(folder: Folder) -> Settings:
    settings = Settings.load(folder)
    if settings is None:
        raise Unavailable(
            Code.UNAVAILABLE,
            f"there is no cluster in {folder.root}: {advice_for(folder.root, 'create one with cv up')}",
        )
    return settings


def _checked(folder: Folder, given: Path) -> Path:
    """The real path of a folder that can take a chunkserver."""
    disk = Path(os.path.realpath(expanded(given)))
    if not os.path.isdir(disk):
        raise Refused(Code.NOT_FOUND, f"{given} is not a folder: mount the disk, and name its mountpoint")
    if is_our_mount(disk):
        raise Refused(
            Code.INVALID,
            f"{disk} is in a CloudVerge mount, which needs disks itself: name a folder on a disk",
        )
    if not os.access(disk, os.R_OK | os.W_OK | os.X_OK):
        raise Refused(
            Code.NOT_PERMITTED,
            f"{disk} cannot be written: mount the disk for writing, and give the folder to the user of the cluster",
        )
    for above in (disk, *disk.parents):
        other, node = Folder(above), NodeFolder(above)
        if _is_same(above, folder.root):
            raise Refused(Code.INVALID, f"{disk} is in the cluster's own folder: mount the disk elsewhere")
        is_cluster = os.path.exists(other.settings_file) and os.path.exists(other.up_lock)
        if is_cluster or (os.path.exists(node.node_file) and os.path.exists(node.join_token)):
            raise Refused(
                Code.WRONG_CLUSTER,
                f"{above} is the folder of another cluster or of a storage node: name a folder outside of it",
            )
    return disk


def is_our_mount(path: Path) -> bool:
    """Whether this path is in a mount of CloudVerge. Raises OSError."""
    return filesystem_of(path) == "fuse.cloudverge"


def _check_apart(folder: Folder, settings: Settings, disk: Path) -> None:
    """Copies on one file system are lost together, and share its room."""
    for name in chunkserver_names(settings):
        home = folder.home_of(name)
        if lacks_disk(home):
            continue
        if (home if strictpath.exists(home) else folder.root).stat().st_dev == disk.stat().st_dev:
            raise Refused(
                Code.INVALID,
                f"{disk} is on the same disk as {name}, so it adds neither space nor safety: mount the new disk first",
            )


def _on_same_drive(folder: Folder, settings: Settings, disk: Path, own_name: str) -> str:
    """Another chunkserver that would be lost with this disk, as on two partitions of one drive; "": none."""
    drives = drives_of(disk)
    for name in chunkserver_names(settings):
        home = folder.home_of(name)
        if (
            name != own_name
            and not lacks_disk(home)
            and drives & drives_of(home if strictpath.exists(home) else folder.root)
        ):
            return name
    return ""


def _home_on(disk: Path, settings: Settings) -> Path | None:
    """The data folder of this cluster on a disk, if it has one. Raises Refused for one of another cluster."""
    owners = {path: _owner(path) for path in (disk, *sorted(strictpath.glob(disk, f"{_PREFIX}*")))}
    own = [path for path, owner in owners.items() if owner == settings.cluster]
    if len(own) > 1:
        names = ", ".join(map(str, own))
        raise Refused(Code.INVALID, f"{disk} has several folders of this cluster: name one of {names}")
    if not own and (other := next((path for path, owner in owners.items() if owner), None)):
        raise Refused(
            Code.WRONG_CLUSTER,
            f"{other} has the contents of another cluster ({owners[other]}): name an empty folder, or delete this one "
            "if that cluster is gone",
        )
    return own[0] if own else None


def _owner(home: Path) -> str:
    """The cluster of a data folder; "": it is none."""
    for name in (MEMBERSHIP, _OWNER):
        try:
            if content := read_optional(home / name):
                return msgspec.json.decode(content, type=_Owner).cluster
        except NotADirectoryError, msgspec.DecodeError:
            continue
        except OSError as error:
            raise file_error(error, f"cannot read {home}") from error
    return ""


def _name_for(folder: Folder, settings: Settings, disk: Path, home: Path | None) -> str:
    """The chunkserver that gets the disk: the one that had it, or else a new one."""
    names = chunkserver_names(settings)
    links = [
        link for link in sorted(strictpath.glob(folder.root, f"{_PREFIX}*")) if strictpath.is_symlink(link)
    ]
    away = [link for link in links if link.name in names and not os.path.exists(link)]
    if home is not None:
        moved = [link for link in away if place_of(link).name == home.name]
        if found := [link for link in links if _is_same(link, home)] or moved:
            return found[0].name
        if home.name in names and _is_unused(folder.home_of(home.name)):
            return home.name
    elif expected := [link.name for link in away if disk in (place_of(link), place_of(link).parent)]:
        raise Refused(
            Code.INVALID,
            f"the disk of {expected[0]} belongs at {disk}, but its contents are not there: mount that disk. If this "
            f"one replaces it, first run cv remove-node {expected[0]} --dead",
        )
    numbers = itertools.chain(settings.removed, [settings.chunkservers + 1])
    for name in (f"{_PREFIX}{number}" for number in numbers):
        if strictpath.is_symlink(folder.home_of(name)) or _is_unused(folder.home_of(name)):
            return name
    raise Refused(
        Code.EXISTS,
        f"{folder.home_of(name)} is in the way: move it away, or use it with cv up --chunkservers",
    )


def _is_unused(home: Path) -> bool:
    if strictpath.is_symlink(home) or strictpath.is_mount(home):
        return False
    return not strictpath.exists(home) or (strictpath.is_dir(home) and not any(home.iterdir()))


def _make_home(home: Path, settings: Settings) -> Path:
    if not _is_unused(home):
        raise Refused(Code.NOT_EMPTY, f"{home} has other files: move them away, or name another folder")
    home.mkdir(mode=0o700, exist_ok=True)
    write_json(home / _OWNER, _Owner(settings.cluster))
    sync_path(home.parent)
    return home


def _link(link: Path, target: Path) -> None:
    """In one step: a chunkserver without any folder would make a plain one."""
    beside = link.with_name(f".{link.name}")
    beside.unlink(missing_ok=True)
    beside.symlink_to(target)
    if strictpath.exists(link) and not strictpath.is_symlink(link):
        link.rmdir()
    beside.replace(link)
    sync_path(link.parent)


def _with(settings: Settings, name: str) -> Settings:
    """The settings with this chunkserver."""
    number = _number(name)
    removed = tuple(each for each in settings.removed if each != number)
    return replace(settings, chunkservers=max(settings.chunkservers, number), removed=removed)


def _number(name: str) -> int:
    return int(name.removeprefix(_PREFIX))


def _is_same(one: Path, other: Path) -> bool:
    try:
        return one.samefile(other)
    except OSError:
        return False
