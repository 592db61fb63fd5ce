"""House rules: how large source files may be, and that documents name only what exists."""

import ast
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
LINES_PER_FILE = 660  # of code. A backstop: a file has one job, whatever its length
FILE_NAME = re.compile(r"`([\w./-]+\.(?:py|md|sql|toml))`")
TEST_NAME = re.compile(r"`(test_\w+|test_case\[\w+\])`")


def tracked(pattern: str) -> list[Path]:
    """The files of the repository that match."""
    command = ["git", "-C", str(ROOT), "ls-files", "--cached", "--others", "--exclude-standard", pattern]
    found = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split("\n")
    return [path for name in found if name and (path := ROOT / name).exists()]


SOURCES = tracked("*.py")
FILES = [*SOURCES, *tracked("*.md"), *tracked("*.sql"), *tracked("*.toml")]
DOCUMENTS = [path for path in FILES if path.suffix == ".md" and path.name != "CHANGELOG.md"]
PACKAGES = sorted(
    {path.relative_to(ROOT).parts[0] for path in SOURCES if path.name == "__init__.py"} - {"tests"}
)


def lines_of_code(path: Path) -> int:
    """Comments and docstrings do not count, or the limit would make authors shorten the explanation of a hard file."""
    text = path.read_text()
    docstrings = sum(
        node.end_lineno - node.lineno + 1
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    )
    return sum(not line.lstrip().startswith("#") for line in text.splitlines()) - docstrings


def test_files_are_short():
    product = [path for path in SOURCES if not path.is_relative_to(ROOT / "tests")]
    sizes = {str(path.relative_to(ROOT)): lines_of_code(path) for path in product}
    too_long = {name: size for name, size in sizes.items() if size > LINES_PER_FILE}
    assert not too_long, f"longer than {LINES_PER_FILE} lines: split them by subject"


def test_no_statement_selects_rows_without_columns():
    """asyncpg 0.32 writes past the end of such a row when it frees it. Use ``select 1``."""
    found = [
        f"{path}:{node.lineno}"
        for path in SOURCES
        if path.name != "test_house.py" and "select from" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Constant) and str(node.value).lstrip().startswith("select from")
    ]
    assert not found


@pytest.mark.parametrize("package", PACKAGES)
def test_every_package_has_a_readme(package):
    assert (ROOT / package / "README.md").exists()


def test_every_package_says_what_it_is_for():
    packages = [path for path in SOURCES if path.name == "__init__.py" and "tests" not in path.parts]
    silent = [
        str(path.relative_to(ROOT)) for path in packages if not ast.get_docstring(ast.parse(path.read_text()))
    ]
    assert not silent


def test_every_reading_order_names_all_modules():
    missing = {}
    for package in SOURCES:
        text = (
            ast.get_docstring(ast.parse(package.read_text())) or "" if package.name == "__init__.py" else ""
        )
        if "reading order" in text.lower():
            modules = {path.stem for path in package.parent.glob("*.py") if not path.stem.startswith("__")}
            missing[str(package.parent.relative_to(ROOT))] = modules - set(re.findall(r"\w+", text))
    assert not {name: modules for name, modules in missing.items() if modules}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_file_names_in_documents_exist(document):
    named = FILE_NAME.findall(document.read_text())
    assert not [name for name in named if not any(ends_with(path, name) for path in FILES)]


def ends_with(path: Path, name: str) -> bool:
    """Whether the last parts of the path are those of ``name``."""
    parts = Path(name).parts
    return path.parts[-len(parts) :] == parts


def test_every_promise_names_tests_that_exist():
    promises = (ROOT / "docs" / "SEMANTICS.md").read_text()
    tests = "\n".join(path.read_text() for path in SOURCES if path.name.startswith("test_"))
    named = set(TEST_NAME.findall(promises))
    assert named
    cases = "\n".join(path.read_text() for path in (ROOT / "tests/simulation/world").glob("*cases.py"))
    simulated = {f"test_case[{name}]" for name in re.findall(r"\bdef (\w+)", cases)}
    assert not named - set(re.findall(r"\bdef (test_\w+)", tests)) - simulated
    promised = [part for part in re.split(r"\n(?=- |\n)", promises) if part.startswith("- ")]
    assert not [part for part in promised if not TEST_NAME.search(part)], "a promise without a test"


SLEEPERS = {
    "waiting.py": "the ways to wait",
    "pacing.py": "rests between turns",
    "filedata/pace.py": "the user's limit of the rate",
    "servers/connection.py": "the time limits of requests",
    "filedata/download/diskcache.py": "collects changes",
    "metadata/databasewriter.py": "collects changes",
    "pins/keeper.py": "collects changes",
    "filedata/download/aheadgate.py": "gives way to programs",
    "filedata/download/writequeue.py": "gives way to programs",
    "pins/fetching.py": "gives way to programs",
    "operations/defragment.py": "gives way to programs",
    "api/loopthread.py": "threads have no event",
    "history/trashfolder.py": "the kernel has no event",
}


def test_the_client_sleeps_only_in_the_listed_modules():
    client = ROOT / "client" / "cloudverge_client"
    sleeping = [
        path for path in client.rglob("*.py") if re.search(r"trio\.sleep(_until)?\(", path.read_text())
    ]
    assert {str(path.relative_to(client)) for path in sleeping} == SLEEPERS.keys()


RENAMERS = {
    "cli/vaults/hiddenfiles.py": "gives conflict copies in a vault new names",
    "host/files.py": "the one function for small files",
    "chunkserver/posixdisk.py": "chunks",
    "cli/installing.py": "a link",
    "client/filedata/download/segments.py": "large files of the cache",
    "client/journal/amend.py": "replaces entries of the journal, not paths",
    "client/journal/recovery.py": "a database",
    "client/journal/recoveryfolder.py": "a file that is written line by line",
    "client/journal/segments.py": "sets a damaged file aside",
    "client/space/lastcopies.py": "a folder",
    "client/space/plaincopies.py": "the user's files",
    "embedded/backup/make.py": "a folder",
    "embedded/backup/restore.py": "folders",
    "embedded/disks.py": "a link",
    "embedded/postgres.py": "folders",
    "mount/process/eventcalls.py": "causes an event of inotify",
    "mount/process/logs.py": "rotates a log",
    "mount/process/migration.py": "folders",
    "offsite/chunkfiles.py": "chunks",
    "offsite/targets.py": "large objects, whose folders are synced together",
    "web/spaces.py": "a folder",
}


def modules_with(pattern: str) -> dict[str, str]:
    """The source of each module of the product that matches, by names such as ``host/files.py``."""
    names = {path: str(path.relative_to(ROOT)).partition("/cloudverge_")[2] for path in SOURCES}
    return {
        name: text for path, name in names.items() if name and re.search(pattern, text := path.read_text())
    }


def renames_a_path(node: ast.AST) -> bool:
    """Whether it is such a call of ``os`` or ``Path``. That of a string has two arguments."""
    match node:
        case ast.Call(ast.Attribute(ast.Name("os"), "rename" | "replace")):
            return True
        case ast.Call(ast.Attribute(owner, "rename" | "replace"), [target], []):
            return not isinstance(target, ast.Starred) and not ast.unparse(owner).endswith("structs")
    return False


def test_one_function_replaces_small_files():
    candidates = modules_with(r"\.(rename|replace)\(")
    found = {name for name, text in candidates.items() if any(map(renames_a_path, ast.walk(ast.parse(text))))}
    assert found == RENAMERS.keys(), "use cloudverge_host.files.write_atomically"


def test_one_module_locks_files_and_one_reads_the_mount_table():
    assert list(modules_with(r"fcntl\.(flock|lockf)\b")) == ["host/locks.py"]
    assert list(modules_with(r"/proc/(\S+/)?(mountinfo|mounts)\b")) == ["host/mounts.py"]
