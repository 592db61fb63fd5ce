"""One user with a mount for each module of tests. Each test has a folder of its own there."""

import itertools
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cloudverge_client import BlockingSpace, connect
from cloudverge_client.api.processspaces import this_process
from tests.fixtures.cluster import Cluster, Mount
from tests.fixtures.sharing import Sharer

PROGRAM_WITHIN_S = 120.0
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def ann(lasting_cluster: Cluster) -> Sharer:
    return Sharer(lasting_cluster, "ann")


@pytest.fixture(scope="module")
def options(ann: Sharer) -> dict[str, str]:
    return {"cluster": str(ann.cluster.home), "user": ann.name}


@pytest.fixture(scope="module")
def space_name(ann: Sharer) -> str:
    return ann.ask("GET", "/v1/spaces")[0]["name"]


@pytest.fixture(scope="module")
def space(options: dict[str, str], space_name: str) -> Iterator[BlockingSpace]:
    """No session outlasts the module: other tests stop the servers."""
    yield connect(space_name, **options)
    this_process.spaces().close_all()


@pytest.fixture(scope="module")
def mount(ann: Sharer) -> Iterator[Mount]:
    made = ann.cluster.lasting_mount(user=ann.name)
    try:
        yield made
        made.umount()
    finally:
        made.end()


@pytest.fixture
def folder(space: BlockingSpace) -> str:
    """The name of an empty folder."""
    name = f"folder{next(_numbers)}"
    space.mkdir(name)
    return name


@pytest.fixture
def token(ann: Sharer, space: BlockingSpace, folder: str) -> dict[str, object]:
    """``id`` and ``token`` of a machine that may change ``folder``."""
    grant = {"space": ann.space, "root": space.stat(folder).ino, "path": f"/{folder}"}
    return ann.ask("POST", "/v1/grants", **grant, rw=True, label="job")


@pytest.fixture
def python(tmp_path: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Runs a program with more environment variables. It must end with ``code``."""

    def run(text: str, code: int = 0, **environment: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "program.py").write_text(text)
        done = subprocess.run(
            [sys.executable, "program.py"],
            cwd=tmp_path,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            timeout=PROGRAM_WITHIN_S,
        )
        assert done.returncode == code, done.stderr + done.stdout
        return done

    return run
