"""Budgets for the modules that quick commands load beyond those of a bare Python. They are most of the commands' time.

Each budget is a little above the count that ``-s`` prints. Before you raise one, run ``bench/commands.py``.
"""

import pytest

from tests.fixtures.scriptedmounts import AS_INSTALLED, DONE, scripted_mounts, tab

LISTING = "import atexit; atexit.register(lambda: print(*sys.modules, file=sys.stderr));"
NEVER = {"pydantic", "rich", "trio", "httpx", "structlog"}
NOT_FOR_SYNC = {"typer", "msgspec", "importlib.metadata", "inspect", "subprocess", "ssl", "hashlib"}
NOT_FOR_TAB = {"typer", "msgspec", "cloudverge_cli.commands"}


def loaded(mounts, code, *words, variables=None) -> set[str]:
    process = mounts.start(LISTING + code, *words, variables=variables)
    _, listed = process.communicate()
    assert process.returncode == 0, listed
    return set(listed.decode().split())


@pytest.mark.parametrize(
    ("words", "variables", "budget", "slow"),
    [
        pytest.param(["sync", "cloud/file"], {}, 114, NOT_FOR_SYNC, id="sync"),
        pytest.param(["status"], {}, 250, {"importlib.metadata"}, id="status"),
        pytest.param([], tab("bash", "cv "), 125, NOT_FOR_TAB, id="bash"),
        pytest.param([], tab("zsh", "cv "), 135, NOT_FOR_TAB, id="zsh"),
        pytest.param([], tab("fish", "cv s"), 135, NOT_FOR_TAB, id="fish"),
    ],
)
def test_a_quick_command_loads_few_modules(words, variables, budget, slow):
    with scripted_mounts() as mounts:
        mounts.add("cloud", DONE)
        modules = loaded(mounts, AS_INSTALLED, *words, variables=variables) - loaded(mounts, "")
    print(f"{len(modules)} modules")
    assert not modules & (NEVER | slow)
    assert len(modules) <= budget, sorted(modules)
