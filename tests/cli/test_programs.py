"""The programs start the ``main`` of their package, or name the missing extra in one line."""

import os
import re
import subprocess
import sys
import tomllib
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
BLOCKED = {
    "cvmount": "trio",
    "mount.fuse.cloudverge": "trio",
    "cloudverge-web": "hypercorn",
    "cloudverge-csi": "grpc",
}
EXTRAS = {
    "cvmount": "mount",
    "mount.fuse.cloudverge": "mount",
    "cloudverge-web": "web",
    "cloudverge-csi": "csi",
}


def start(script: str, argument: str, *blocked: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a console script as pip would write it, in an interpreter that lacks some libraries."""
    module, function = SCRIPTS[script].split(":")
    code = (
        f"import sys; sys.modules.update(dict.fromkeys({blocked!r})); sys.argv = [{script!r}, {argument!r}]; "
        f"from {module} import {function}; {function}()"
    )
    return subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=30, env=os.environ | variables
    )


@pytest.mark.parametrize("script", SCRIPTS)
def test_every_program_exists_and_has_help(script):
    module, function = SCRIPTS[script].split(":")
    assert callable(getattr(import_module(module), function))
    done = start(script, "--help")
    assert done.stdout or done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(
    "script", [each for each in SCRIPTS if each not in ("cv", "cvumount", "umount.fuse.cloudverge")]
)
def test_a_program_without_its_libraries_names_the_install_that_brings_them(script):
    library = BLOCKED.get(script, "uvicorn")
    done = start(script, "/x", library, "asyncpg")
    assert done.returncode == 1
    extra = EXTRAS.get(script, "server")
    assert f'pip install "cloudverge[{extra}] @ file://' in done.stderr
    assert len(done.stderr.splitlines()) == 1


@pytest.mark.parametrize("script", ["cv", "cvmount", "cvumount"])
def test_programs_for_people_know_the_usual_options(script):
    assert start(script, "-h").stdout == start(script, "--help").stdout
    assert re.fullmatch(r"CloudVerge \d+\.\d+\S*\n", start(script, "--version").stdout)


def test_a_shell_completes_the_options_of_cvmount_without_its_libraries():
    words = {"_CVMOUNT_COMPLETE": "complete_bash", "COMP_WORDS": "cvmount --cl", "COMP_CWORD": "1"}
    done = start("cvmount", "", "trio", "httpx", "structlog", **words)
    assert done.stdout == "--cluster\n"
