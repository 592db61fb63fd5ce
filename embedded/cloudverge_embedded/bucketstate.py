"""The buckets of a running cluster, for ``cv nodes``, ``cv drain`` and ``cv bucket``."""

import time
from collections.abc import Collection
from typing import Final

import msgspec
import typer

from cloudverge_embedded.operatorclient import RunningCluster
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.plurals import count_in_words

AGAIN_S: Final = 0.5
TELL_EVERY_S: Final = 2.0
FEW_OBJECTS: Final = 10_000
REPORTED_WITHIN_S: Final = 30.0


class Bucket(msgspec.Struct, frozen=True):
    """As the metaserver describes it."""

    name: str
    state: str
    trouble: str
    after_s: float
    settle_s: float
    limit_bytes: int
    is_draining: bool
    objects: int
    stored_bytes: int
    rollback: str = ""

    @property
    def problem(self) -> str:
        """What the operator should know or do; "": nothing."""
        if self.state == "read-only" and self.rollback:
            return self.rollback
        if self.state == "read-only":
            return (
                f"the bucket {self.name} is only read, because this cluster was restored, or a restored copy has "
                f"taken it. If no other copy of the cluster is in use, run cv bucket adopt {self.name}"
            )
        if self.state == "away" and not self.trouble:
            return f"no gateway of the bucket {self.name} runs: run cv up, or cv bucket add {self.name}"
        return self.trouble


class Needed(msgspec.Struct):
    """The chunks that only a bucket has, and how many of them are missing or damaged there."""

    only_copies: int
    damaged: int


class Buckets(msgspec.Struct):
    """``history``: that of the cluster's database."""

    history: str
    buckets: list[Bucket]


def buckets_of(cluster: RunningCluster) -> list[Bucket]:
    """All buckets."""
    return cluster.metaserver("GET", "servers/buckets", Buckets).buckets


def find_bucket(cluster: RunningCluster, name: str) -> Bucket:
    """Raises Refused if there is none with this name."""
    found = {each.name: each for each in buckets_of(cluster)}
    if name not in found:
        known = f"choose one of {', '.join(found)}" if found else "cv bucket add adds one"
        raise Refused(Code.NOT_FOUND, f"this cluster has no bucket {name}: {known}")
    return found[name]


def needed_in(cluster: RunningCluster, name: str) -> Needed:
    """The metaserver reads the rows of all objects for this."""
    return cluster.metaserver("GET", f"servers/buckets/{name}", Needed)


def await_state(cluster: RunningCluster, name: str, states: Collection[str]) -> Bucket:
    """The bucket, once its gateways have reported one of these states, or as it is after some time."""
    deadline = time.monotonic() + REPORTED_WITHIN_S
    while (bucket := find_bucket(cluster, name)).state not in states and time.monotonic() < deadline:
        time.sleep(AGAIN_S / 2)
    return bucket


def drain_bucket(cluster: RunningCluster, name: str) -> None:
    """Bring all chunks back, and tell how far that is. Raises if it cannot go on."""
    cluster.metaserver("POST", f"servers/buckets/{name}/drain", object)
    told, told_at_s = 0, 0.0
    while (bucket := find_bucket(cluster, name)).objects:
        if bucket.state == "away":
            raise Unavailable(Code.UNAVAILABLE, f"{bucket.problem}. The rest is copied when it is back")
        if bucket.objects == told <= FEW_OBJECTS and needed_in(cluster, name).damaged == bucket.objects:
            raise Refused(
                Code.INVALID,
                f"{count_in_words(bucket.objects, 'chunk is', 'chunks are')} missing or damaged "
                f"in the bucket {name}, and all others have left it. "
                f"cv doctor lists their files; cv bucket remove {name} --dead gives them up",
            )
        if bucket.objects != told and time.monotonic() > told_at_s + TELL_EVERY_S:
            told, told_at_s = bucket.objects, time.monotonic()
            typer.echo(
                f"the bucket {name} still has {count_in_words(told, 'chunk')} ({bucket.stored_bytes / 2**30:.1f} GiB)"
            )
        time.sleep(AGAIN_S)
    typer.echo(
        f"the bucket {name} is empty. cv bucket remove {name} removes it. cv bucket add {name} uses it again"
    )
