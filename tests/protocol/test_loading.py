"""What a program has imported after its start. Each test needs a new interpreter."""

import subprocess
import sys

import pytest


def run(*lines):
    code = "\n".join(("import contextlib, gc, runpy, sys", *lines))
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("server", ["auth", "metaserver", "chunkserver"])
def test_a_server_loads_neither_rich_nor_trio_and_collects_garbage_afterwards(server):
    run(
        "sys.argv[1:] = ['--help']",
        f"with contextlib.suppress(SystemExit): runpy.run_module('cloudverge_{server}', run_name='__main__')",
        "import httpcore",
        "assert not {'click', 'multiprocessing', 'rich', 'trio'} & sys.modules.keys()",
        "assert gc.isenabled() and gc.get_freeze_count()",
    )


@pytest.mark.parametrize("module", ["__main__", "gateway.server"])
def test_a_chunkserver_loads_neither_fastapi_nor_pydantic(module):
    run(
        f"import cloudverge_chunkserver.{module}",
        "assert not {'asyncpg', 'fastapi', 'pydantic'} & sys.modules.keys()",
    )


def test_the_supervisor_loads_no_large_library():
    run(
        "import cloudverge_embedded.supervisor",
        "assert not {'asyncio', 'cryptography', 'httpx', 'pydantic'} & sys.modules.keys()",
    )


def test_all_verbs_load_without_rich_and_can_import_it_later():
    run(
        "from cloudverge_cli.catalog import installed_verbs",
        "for verb in installed_verbs().values(): verb.load()",
        "assert 'rich' not in sys.modules",
        "import rich.console",
    )


def test_a_failed_import_leaves_nothing_hidden():
    run(
        "from cloudverge_protocol.loading import load",
        "with contextlib.suppress(ModuleNotFoundError): load('absent_module')",
        "import rich",
        "assert gc.isenabled()",
    )
