"""The few files that run on the system's Python must work with that of Debian 12, which is 3.11."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from cloudverge_cli.desktopfiles import write_desktop_files
from cloudverge_cli.nautilusfiles import EXTENSIONS
from tests.fixtures.needs import needs

ROOT = Path(__file__).parents[2]
OLDEST = (3, 11)
SYSTEM_PYTHON = "/usr/bin/python3"
# Older versions evaluate annotations while a module loads, so parsing it does not find all faults.
LOAD = """import importlib, sys, unittest.mock
folder, *modules = sys.argv[1:]
sys.path.append(folder)
for library in ("gi", "gi.repository", "rattler", "rattler.exceptions"):
    sys.modules[library] = unittest.mock.MagicMock()
for module in modules:
    importlib.import_module(module)
"""


@pytest.fixture
def desktop(tmp_path):
    """The folder of the modules, as the package cloudverge-desktop installs them."""
    write_desktop_files(tmp_path)
    return tmp_path / "share" / EXTENSIONS


def imported_by(file):
    for node in ast.walk(ast.parse(file.read_text(), file, feature_version=OLDEST)):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield node.module.partition(".")[0]


def test_the_desktop_has_the_old_syntax_and_imports_only_itself_and_gnome(desktop, tmp_path):
    files = [*desktop.rglob("*.py"), tmp_path / "bin/cloudverge-desktop"]
    imported = {name for file in files for name in imported_by(file)}
    assert imported - sys.stdlib_module_names == {"cloudverge_nautilus", "gi"}


def test_the_download_of_python_has_the_old_syntax_and_imports_only_rattler():
    files = ROOT / "devenv.py", ROOT / "packaging/pinnedpython.py"
    assert {name for file in files for name in imported_by(file)} - sys.stdlib_module_names == {"rattler"}


@needs(SYSTEM_PYTHON)
def test_the_system_python_loads_each_module(desktop):
    of_desktop = [f"cloudverge_nautilus.{path.stem}" for path in desktop.glob("cloudverge_nautilus/*.py")]
    assert "cloudverge_nautilus.launcher" in of_desktop
    for folder, modules in (
        (desktop, of_desktop),
        (ROOT, ["devenv"]),
        (ROOT / "packaging", ["pinnedpython"]),
    ):
        subprocess.run([SYSTEM_PYTHON, "-IBc", LOAD, folder, *modules], check=True)
