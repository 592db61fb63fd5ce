"""What all tests share: fixtures of tests/fixtures, the loop of asyncio tests, Hypothesis profiles.

asyncio tests are marked ``pytest.mark.anyio``, trio tests ``pytest.mark.trio``. Hypothesis runs the profile
"dev", in CI (environment variable CI) the larger "ci"; HYPOTHESIS_PROFILE overrides.

Starting a cluster costs 8 s of CPU. So all tests of a pytest worker share one, ``cluster``, and each has its own
users, mountpoints and caches there. ``make_cluster`` is for tests that need another kind of cluster, or that damage
its data.
"""

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

sys.path.insert(0, str(Path(__file__).parents[1]))  # for tests.fixtures, however pytest was started
os.environ.setdefault("CLOUDVERGE_WEB", "no")  # a process less for each cluster; tests/web starts its own

from tests.fixtures.cluster import Cluster, is_running
from tests.fixtures.postgres import database, postgres

__all__ = ["anyio_backend", "database", "postgres"]

# So that a failed check shows its values. It must precede each import, and tests of other folders import these, too.
pytest.register_assert_rewrite(
    "tests.simulation.crashworld", "tests.simulation.crashsteps", "tests.simulation.resultsoracle"
)

KILLING = ("faults", "operating", "offsite")

_calm = (HealthCheck.too_slow, HealthCheck.data_too_large)
settings.register_profile("dev", max_examples=50, deadline=None, suppress_health_check=_calm)
settings.register_profile("ci", max_examples=100, deadline=None, suppress_health_check=_calm)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "dev"))


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Mark the tests that kill servers. With a cluster they need root."""
    for item in items:
        if item.path.parent.name in KILLING:
            item.add_marker(pytest.mark.faults)
            if os.geteuid() != 0 and {"lasting_cluster", "make_cluster"} & {*item.fixturenames}:
                item.add_marker(pytest.mark.skip("needs root"))


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    """Servers run on asyncio; tests marked ``anyio`` do too."""
    return "asyncio"


@pytest.fixture(scope="session", autouse=True)
def own_sign_ins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """The tests do not change the sign-ins of the user who runs them."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        patch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))  # mounts move folders out of it
        yield


def _require_fuse() -> None:
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        pytest.skip("no /dev/fuse")


@pytest.fixture
def make_cluster() -> Iterator[Callable[..., Cluster]]:
    """Makes clusters that end with the test; they are not up yet."""
    _require_fuse()
    made: list[Cluster] = []

    def make(*counts: int, **shape: Any) -> Cluster:
        made.append(Cluster(*counts, **shape))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.fixture(scope="session")
def lasting_cluster() -> Iterator[Cluster]:
    """For fixtures that outlive a test; tests use ``cluster``."""
    _require_fuse()
    made = Cluster()
    try:
        made.up()
        yield made
    finally:
        made.close()


@pytest.fixture
def cluster(lasting_cluster: Cluster) -> Iterator[Cluster]:
    """The lasting cluster. After the test its mounts end, and the servers that it killed are started again."""
    yield lasting_cluster
    lasting_cluster.end_mounts()
    if not all(is_running(server["pid"]) for server in lasting_cluster.report["servers"]):
        lasting_cluster.up()
