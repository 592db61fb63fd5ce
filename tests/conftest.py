"""What all tests share: fixtures of tests/fixtures, the loop of asyncio tests, Hypothesis profiles.

asyncio tests are marked ``pytest.mark.anyio``, trio tests ``pytest.mark.trio``. Hypothesis runs the profile
"dev", in CI (environment variable CI) the larger "ci"; HYPOTHESIS_PROFILE overrides.

Starting a cluster costs seconds of CPU. So all tests of a pytest worker share one, ``cluster``, and each has its own
users, mountpoints and caches there. ``make_cluster`` is for tests that need another kind of cluster, or that damage
its data.
"""

import functools
import gc
import os
import ssl
import sys
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import structlog
from hypothesis import HealthCheck, settings

sys.path.insert(0, str(Path(__file__).parents[1]))  # for tests.fixtures, however pytest was started
os.environ.setdefault("CLOUDVERGE_WEB", "no")  # a process less for each cluster; tests/web starts its own
if "--tiny-caps" in sys.argv:  # modules read their caps when they are imported; workers inherit the variable
    os.environ["CLOUDVERGE_TEST_TINY_CAPS"] = "1"

from cloudverge_client.space.memory import YOUNG_OBJECTS
from tests import durations, tiers
from tests.fixtures.cluster import Cluster, is_running
from tests.fixtures.postgres import database, postgres
from tests.fixtures.sqliteleaks import sqlite_connections_closed

__all__ = ["anyio_backend", "database", "postgres", "sqlite_connections_closed"]

# So that a failed check shows its values. It must precede each import, and tests of other folders import these, too.
pytest.register_assert_rewrite(
    "tests.simulation.crashworld", "tests.simulation.crashsteps", "tests.simulation.resultsoracle"
)

KILLING = ("faults", "operating", "offsite", "buckets")

# The default draws tracebacks with all local variables, which stops a test's event loop for seconds.
structlog.configure(
    processors=[
        *structlog.get_config()["processors"][:-1],
        structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback),
    ]
)

_calm = (HealthCheck.too_slow, HealthCheck.data_too_large)
settings.register_profile("dev", max_examples=50, deadline=None, suppress_health_check=_calm)
settings.register_profile("ci", max_examples=100, deadline=None, suppress_health_check=_calm)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "dev"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="only tests without a server: two minutes at most")
    parser.addoption("--slow", action="store_true", help="the tests that a run without options leaves out")
    parser.addoption("--all", action="store_true", help="the usual and the slow tests in one run")
    parser.addoption("--soak", action="store_true", help="the long forms of tests: many hours")
    parser.addoption("--tiny-caps", action="store_true", help="pages of a handful of rows, in all processes")
    parser.addoption("--record-durations", action="store_true", help="write tests/durations.txt")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("record_durations") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(durations.Recorder(config.rootpath))


def _wanted_tiers(config: pytest.Config) -> set[str]:
    if config.getoption("all"):
        return {"quick", "usual", "slow", *(["soak"] if config.getoption("soak") else [])}
    if chosen := {tier for tier in ("quick", "slow", "soak") if config.getoption(tier)}:
        return chosen
    if "soak" in config.option.markexpr:
        return set(tiers.ALL)
    is_named = config.args_source == config.ArgsSource.ARGS or config.option.markexpr or config.option.keyword
    return {"quick", "usual", "slow"} if is_named else {"quick", "usual"}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Each worker imports all test files, so leave out those that have nothing to run."""
    if collection_path.name.startswith("test_") and _wanted_tiers(config) == {"quick"}:
        return not tiers.may_be_quick(collection_path.relative_to(config.rootpath).as_posix()) or None
    return None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """In CI, a missing prerequisite must not give a green run."""
    report = yield
    lacks_something = report.skipped and not hasattr(report, "wasxfail")
    if lacks_something and os.environ.get("CI"):
        report.outcome, report.longrepr = "failed", f"CI skips no test. {report.longrepr[-1]}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable() -> Generator[None, Any, Any]:
    """A worker cannot send a file name that is not UTF-8. The whole run would end, without the name of the test."""
    return _sendable((yield))


def _sendable(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode(errors="backslashreplace").decode()
    if isinstance(value, dict):
        return {_sendable(key): _sendable(each) for key, each in value.items()}
    return type(value)(map(_sendable, value)) if type(value) in (list, tuple) else value


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> Generator[None]:
    """Choose the tiers. Mark the tests that kill servers: with a cluster they need root."""
    for item in items:
        item.user_properties.append(("tier", tiers.tier_of(item)))
        if item.path.parent.name in KILLING:
            item.add_marker(pytest.mark.faults)
            if os.geteuid() != 0 and {"lasting_cluster", "make_cluster"} & {*item.fixturenames}:
                item.add_marker(pytest.mark.skip("needs root"))
    yield
    wanted = _wanted_tiers(config)
    config.hook.pytest_deselected(items=[item for item in items if tiers.tier_of(item) not in wanted])
    items[:] = tiers.in_turn([item for item in items if tiers.tier_of(item) in wanted])


def pytest_collection_finish() -> None:
    """Thousands of tests and their modules stay until the end. Each full collection would go through all of them."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)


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
        patch.setenv("CLOUDVERGE_DATA_DIR", str(tmp_path_factory.mktemp("data")))  # cv status looks there
        patch.setenv("DBUS_SESSION_BUS_ADDRESS", "disabled:")  # nor notify that user's desktop
        patch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))  # mounts move folders out of it
        yield


@pytest.fixture(scope="session", autouse=True)
def authorities_read_once() -> Iterator[None]:
    """httpx reads all public authorities for each client, which takes longer than most tests."""
    make = httpx.create_ssl_context
    usual = functools.cache(lambda: make(trust_env=False))

    def context(verify: Any = True, cert: Any = None, trust_env: bool = True) -> ssl.SSLContext:
        return usual() if verify is True and cert is None else make(verify, cert, trust_env)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("httpx._transports.default.create_ssl_context", context)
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
