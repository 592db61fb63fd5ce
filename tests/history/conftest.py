"""A mount whose space records a moment with every commit."""

from datetime import datetime
from typing import Any

import pytest

from cloudverge_mount.process.controlclient import ask as asked
from cloudverge_mount.process.runningmounts import MountRecord, mount_at
from tests.fixtures.cluster import Cluster, Mount


def _record(mount: Mount) -> MountRecord:
    record = mount_at(mount.path)
    assert record is not None
    return record


def space_of(mount: Mount) -> int:
    """The number of its space."""
    return _record(mount).space_id


def ask(mount: Mount, do: str, **arguments: object) -> dict[str, Any]:
    """The last answer to a request through the control socket, as commands of ``cv`` send it."""
    *_, answer = asked(_record(mount), do, arguments=arguments)
    return answer


def time_between() -> str:
    """A time for the command line that lies after all that is committed, and before all that follows."""
    return datetime.now().astimezone().isoformat()


def record_always(cluster: Cluster, mount: Mount) -> None:
    """Record a moment with every commit in this space, and keep deleted files whatever their age."""
    cluster.sql(
        "update meta.spaces set moment_every_s = 0, moment_due = meta.now(), revision = revision + 1"
        " where space = $1",
        space_of(mount),
    )


@pytest.fixture
def mount(cluster: Cluster) -> Mount:
    """The mount of a new user."""
    made = cluster.mount()
    record_always(cluster, made)
    return made
