"""``cv nodes``, ``cv repairs``, ``cv drain`` and ``cv remove-node``: the storage servers of a cluster."""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from cloudverge_embedded.bucketstate import Bucket, buckets_of, drain_bucket
from cloudverge_embedded.disks import detach_disk, disks_of, missing_disks
from cloudverge_embedded.operatorclient import ClusterFolder, RunningCluster
from cloudverge_host.datadisks import lacks_disk
from cloudverge_protocol.clocks import difference_in_words
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.plurals import count_in_words

AGAIN_S: Final = 2.0
SILENT_WITHIN_S: Final = 20.0
CLEAR_SCREEN: Final = "\033[2J\033[H"


class _Server(msgspec.Struct, frozen=True):
    id: int
    host: str
    frame_port: int
    state: str
    chunks: int
    free_bytes: int = 0
    stored_bytes: int = 0
    capacity_bytes: int = 0
    last_seen_s: float = 0.0
    name: str = ""  # of its folder, if it belongs to the cluster's own machine
    clock_ahead_s: float = 0.0
    bucket: str = ""  # if it is a gateway to one

    def __str__(self) -> str:
        return f"storage node {self.id} ({self.name or self.address})"

    @property
    def address(self) -> str:
        """Where it listens."""
        return f"{self.host}:{self.frame_port}"

    @property
    def names(self) -> set[str]:
        return {str(self.id), self.host, self.address, self.name}


class _Servers(msgspec.Struct):
    servers: list[_Server]


class _Left(msgspec.Struct):
    removed: bool
    chunks: int
    open_chunks: int
    size_bytes: int
    only_copies: int
    damaged_chunks: int = 0

    def __str__(self) -> str:
        writing = f"; mounts still write to {self.open_chunks} of them" if self.open_chunks else ""
        return f"{count_in_words(self.chunks, 'chunk')} ({in_gigabytes(self.size_bytes)}{writing})"

    @property
    def damage(self) -> str:
        """A warning, as a line to put before a message; "" if no block was left behind."""
        if not self.damaged_chunks:
            return ""
        return (
            "Keep this disk until you have replaced the files that cv doctor lists: "
            f"{count_in_words(self.damaged_chunks, 'chunk has', 'chunks have')} blocks that no storage server can "
            "read. All other blocks were copied.\n"
        )


class Wait(msgspec.Struct):
    """The readable chunks that lack copies for one reason."""

    reason: str
    chunks: int
    missing_bytes: int
    servers: list[str] = []
    begins_in_s: float | None = None


class Repairs(msgspec.Struct):
    """The copies that are missing now."""

    unavailable_chunks: int
    incomplete_chunks: int
    missing_bytes: int
    bytes_per_s: float
    is_known: bool = True
    waits: list[Wait] = []


NodeName = Annotated[str, typer.Argument(metavar="NODE", help="Number, name or address of the node.")]
Watch = Annotated[bool, typer.Option("--watch", help="Show it again every two seconds.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


class _Cluster(RunningCluster):
    """The storage servers of a running cluster."""

    def servers(self) -> list[_Server]:
        """All storage servers."""
        found, own = self.metaserver("GET", "servers", _Servers).servers, self.own_servers
        return [msgspec.structs.replace(each, name=own.get(each.address, "")) for each in found]

    def nodes(self) -> list[_Server]:
        """Those that can be removed: on other machines, on added disks, or replaced by one with the same address.

        ``cv up`` would start the others again.
        """
        servers = self.servers()
        used = Counter(each.address for each in servers)
        disks = self.disks()
        return [each for each in servers if used[each.address] > 1 or not each.name or each.name in disks]

    def disks(self) -> dict[str, Path]:
        """See ``disks_of``."""
        return disks_of(self._folder)

    def remove(self, node: _Server, *, dead: bool) -> str:
        """Remove a storage node; returns the result as a message. Raises Refused(BUSY) if it is still needed."""
        home = self.disks().get(node.name)
        at_its_address = [each for each in self.servers() if each.address == node.address]
        if home is None or any(
            each.last_seen_s < node.last_seen_s for each in at_its_address if each.id != node.id
        ):
            return outcome(node, self.empty(node, "remove", {"dead": dead}))
        if not (dead and self._is_silent(node)) and (left := self.empty(node, "drain")).chunks:
            return outcome(node, left)
        # This comes first: a removed chunkserver that is still in the settings would make cv up fail.
        detach_disk(self._folder, node.name)
        left = self.empty(node, "remove", {"dead": True})
        if left.removed and not left.only_copies:
            return f"{left.damage}{node} is removed. {home} is no longer used"
        return outcome(node, left, "cv add-disk brings")

    def _is_silent(self, node: _Server) -> bool:
        """The metaserver needs some seconds to notice that a disk is missing."""
        deadline = time.monotonic() + SILENT_WITHIN_S
        while not any(each.id == node.id and each.state == "silent" for each in self.servers()):
            if not lacks_disk(self._folder.home_of(node.name)) or time.monotonic() > deadline:
                return False
            time.sleep(AGAIN_S / 4)
        return True

    def forget_disk(self, name: str) -> bool:
        """Give up a missing disk that the metaserver does not know; returns whether ``name`` is one."""
        is_missing = name in self.disks() and lacks_disk(self._folder.home_of(name))
        if not is_missing or any(each.name == name for each in self.servers()):
            return False
        detach_disk(self._folder, name)
        return True

    def table(self, servers: list[_Server]) -> str:
        """The servers for people."""
        buckets = bucket_table(buckets_of(self))
        return "\n".join(
            [_table(servers), *missing_disks(self._folder), *([""] if buckets else []), *buckets]
        )

    def empty(self, node: _Server, what: str, body: object = None) -> _Left:
        """Have a storage node emptied; returns what is left on it. ``what``: drain or remove."""
        return self.metaserver("POST", f"servers/{node.id}/{what}", _Left, body)

    def keep(self, node: _Server) -> None:
        """Use a storage node again."""
        self.metaserver("POST", f"servers/{node.id}/keep", object)

    def repairs(self) -> Repairs:
        """The copies that are missing."""
        return self.metaserver("GET", "repairs", Repairs)


def nodes(watch: Watch = False, as_json: AsJson = False, folder: ClusterFolder = None) -> None:
    """Show the storage servers: their state, space and chunks."""
    cluster = _Cluster(folder)
    _show(cluster.servers, cluster.table, watch=watch, as_json=as_json)


def repairs(watch: Watch = False, as_json: AsJson = False, folder: ClusterFolder = None) -> None:
    """Show how many copies of chunks are missing, and when they will be made, or why not."""
    _show(_Cluster(folder).repairs, in_words, watch=watch, as_json=as_json)


def drain(node: NodeName, folder: ClusterFolder = None) -> None:
    """Copy everything on a storage node to others, and say when it can be removed. It gets no new files.

    NODE can also be the name of a bucket.
    """
    cluster = _Cluster(folder)
    if any(each.name == node for each in buckets_of(cluster)):
        drain_bucket(cluster, node)
        return
    removable = cluster.nodes()
    found = choose(removable if any(node in each.names for each in removable) else cluster.servers(), node)
    told = ""
    while (left := cluster.empty(found, "drain")).chunks:
        text = f"{found} still has {left}"
        if text != told:
            typer.echo(text)
        told = text
        time.sleep(AGAIN_S)
    then = f"cv remove-node {found.id} removes it" if found in removable else _how_to_replace(found)
    typer.echo(f"{left.damage}{found} is empty. {then}. cv remove-node {found.id} --keep uses it again")


def _how_to_replace(node: _Server) -> str:
    return f"To replace its disk: cv down --force, mount the new disk, cv up, cv remove-node {node.id} --dead"


def remove_node(
    node: Annotated[
        str,
        typer.Argument(metavar="NODE", help="Number, name or address of the node.", show_default="list them"),
    ] = "",
    dead: Annotated[
        bool, typer.Option("--dead", help="Remove a node that does not answer and will not come back.")
    ] = False,
    keep: Annotated[bool, typer.Option("--keep", help="Cancel the removal and use the node again.")] = False,
    folder: ClusterFolder = None,
) -> None:
    """Remove a storage node or an added disk from the cluster, once everything on it has been copied to others."""
    cluster = _Cluster(folder)
    if not node:
        lines = [f"{each}: {each.state}, {count_in_words(each.chunks, 'chunk')}" for each in cluster.nodes()]
        typer.echo(
            "\n".join(lines) or "no other machine stores files for this cluster: add one with cv add-node"
        )
        return
    if dead and not keep and cluster.forget_disk(node):
        typer.echo(f"{node} is removed")
        return
    if bucket := cluster.settings.gateways.get(node):
        raise Refused(
            Code.INVALID,
            f"{node} goes with its bucket: run cv drain {bucket}, then cv bucket remove {bucket}",
        )
    found = (
        choose(cluster.servers(), node)
        if keep
        else choose_removable(cluster.nodes(), cluster.servers(), node)
    )
    if keep:
        cluster.keep(found)
        typer.echo(f"{found} stays in the cluster")
        return
    typer.echo(cluster.remove(found, dead=dead))


def _show[T](read: Callable[[], T], text: Callable[[T], str], *, watch: bool, as_json: bool) -> None:
    """Print an answer of the cluster once, or again and again."""
    if as_json:
        typer.echo(msgspec.json.encode(read()).decode())
        return
    while watch:
        typer.echo(f"{CLEAR_SCREEN}{text(read())}")
        time.sleep(AGAIN_S)
    typer.echo(text(read()))


def in_gigabytes(size_bytes: float) -> str:
    """A size for people."""
    return f"{size_bytes / 2**20:.1f} MiB" if size_bytes < 1e8 else f"{size_bytes / 2**30:.1f} GiB"


def aligned(lines: Sequence[Sequence[str]]) -> list[str]:
    """The lines of a table."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    ]


def _contents(server: _Server) -> tuple[str, ...]:
    if server.bucket:
        return f"(to {server.bucket})", "-", "-", "-"
    return *map(in_gigabytes, (server.stored_bytes, server.free_bytes, server.capacity_bytes)), str(
        server.chunks
    )


def _in_units(seconds: float) -> str:
    unit, size = next(
        (each for each in (("d", 86400), ("h", 3600), ("m", 60)) if seconds >= each[1]), ("s", 1)
    )
    return f"{seconds / size:g}{unit}"


def bucket_table(buckets: Sequence[Bucket]) -> list[str]:
    """The buckets and their problems, for people."""
    lines = [("BUCKET", "STATE", "USED", "SIZE", "CHUNKS", "AFTER", "SETTLE")]
    lines += [
        (
            each.name, each.state, in_gigabytes(each.stored_bytes),
            in_gigabytes(each.limit_bytes) if each.limit_bytes else "no limit", str(each.objects),
            _in_units(each.after_s), _in_units(each.settle_s),
        )
        for each in buckets
    ]  # fmt: skip
    return [*aligned(lines), *(each.problem for each in buckets if each.problem)] if buckets else []


def _table(servers: list[_Server]) -> str:
    lines: list[tuple[str, ...]] = [
        ("ID", "NAME", "ADDRESS", "STATE", "USED", "FREE", "SIZE", "CHUNKS", "LAST SEEN")
    ]
    lines += [
        (
            str(each.id), each.name, each.address, each.state, *_contents(each),
            f"{each.last_seen_s:.0f} s ago",
        )
        for each in servers
    ]  # fmt: skip
    told = aligned(lines)
    for each in servers:
        if each.state == "unknown":
            told.append(f"it is not known yet whether {each} runs: ask again in ten seconds")
        if words := difference_in_words(each.clock_ahead_s):
            told.append(f"the clock of {each} {words}")
    return "\n".join(told)


def in_words(found: Repairs) -> str:
    """The missing copies as a message. Pure."""
    if not found.is_known:
        return (
            "not known yet: some storage servers have not reported since the start. Ask again in ten seconds"
        )
    if not found.incomplete_chunks:
        return "all chunks have all their copies"
    lack = "1 chunk has" if found.incomplete_chunks == 1 else f"{found.incomplete_chunks} chunks have"
    told = [f"{lack} too few copies; {in_gigabytes(found.missing_bytes)} are to be copied"]
    if count := found.unavailable_chunks:
        told.append(
            f"{count} of them {'has' if count == 1 else 'have'} no good copy on a running server: "
            "start the servers that are away. If none is, cv doctor in a mount names the damaged files"
        )
    for wait in found.waits:
        told.append(f"{wait.chunks} of them ({in_gigabytes(wait.missing_bytes)}): {_why(wait, found)}")
    return "\n".join(told)


def _why(wait: Wait, found: Repairs) -> str:
    away = ", ".join(wait.servers)
    if wait.reason == "server_away":
        return (
            f"repair waits for the return of {away}, and begins in {_about(wait.begins_in_s or 0)}. "
            "For a server that will not return, cv remove-node NODE --dead begins it now"
        )
    if wait.reason == "no_target":
        start = f"start {away}, " if away else ""
        return f"no other storage server runs and has space: {start}delete files, or run cv add-disk or cv add-node"
    if wait.reason == "bucket_away":
        return "their bucket cannot be reached: cv nodes tells why"
    return _progress(wait.missing_bytes, found.bytes_per_s)


def _progress(missing_bytes: int, bytes_per_s: float) -> str:
    if not bytes_per_s:
        return "waiting to be copied. If this lasts for more than a minute, the log of the metaserver has the reason"
    speed = f"{bytes_per_s / 2**20:.0f} MiB/s" if bytes_per_s >= 2**20 else "less than 1 MiB/s"
    return f"{speed} in the last minute: {_about(missing_bytes / bytes_per_s)} left"


def _about(seconds: float) -> str:
    if seconds < 60:
        return "less than a minute"
    minutes = round(seconds / 60)
    return "about a minute" if minutes == 1 else f"about {minutes} minutes"


def choose(nodes: list[_Server], name: str) -> _Server:
    """The storage node with this number or address. Raises Refused."""
    found = [each for each in nodes if name in each.names]
    if len(found) != 1:
        fault = f"several storage nodes match {name}" if found else f"no storage node matches {name}"
        if not (known := "; ".join(map(str, found or nodes))):
            raise Refused(Code.NOT_FOUND, f"{fault}. It may be removed already: cv nodes lists the others")
        raise Refused(Code.NOT_FOUND, f"{fault}. Give the number of one of these: {known}")
    return found[0]


def choose_removable(removable: list[_Server], servers: list[_Server], name: str) -> _Server:
    """Like ``choose``, but says what to do instead for a server that ``cv up`` would start again."""
    own = [each for each in servers if name in each.names]
    if len(own) != 1 or any(name in each.names for each in removable):
        return choose(removable, name)
    (node,) = own
    then = (
        f"It gets no new files, and can stay so. {_how_to_replace(node)}. cv remove-node {node.id} --keep uses it again"
        if node.state == "draining"
        else f"cv drain {node.id} empties it, and says how to replace its disk"
    )
    raise Refused(Code.NOT_FOUND, f"{node} cannot be removed, because cv up always starts it. {then}")


def outcome(node: _Server, left: _Left, way_back: str = "cv add-node and cv join bring") -> str:
    """The result as a message. Raises Refused(BUSY) if the cluster still needs the node."""
    if not left.removed:
        raise Refused(
            Code.BUSY,
            f"{node} is not empty yet. Still to copy to other storage servers: {left}. It gets no new files. "
            "Run this command again later, or cancel the removal with --keep",
        )
    if left.only_copies:
        return (
            f"{node} is removed. It had the only copy of {count_in_words(left.only_copies, 'chunk')}, "
            "and files with that data cannot be "
            f"read. Keep its disk: if it works again, {way_back} these chunks back"
        )
    return f"{left.damage}{node} is removed, and its credentials are no longer valid"
