"""The manual: its links lead somewhere, and the generated reference is current and complete."""

import re
import subprocess
from pathlib import Path

import pytest

from cloudverge_cli import commandtree
from cloudverge_cli.catalog import installed_verbs
from cloudverge_cli.reference import REGENERATE, reference
from cloudverge_cli.tasks import TASKS
from cloudverge_host.caps import TINY_CAPS
from cloudverge_mount.kernel import mountoptions

ROOT = Path(__file__).parents[1]


def tracked(*patterns: str) -> list[Path]:
    command = ["git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return [ROOT / name for name in names if (ROOT / name).exists()]


def prose(page: Path) -> str:
    """The text without fenced code, whose comments would count as headings."""
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def links(page: Path) -> list[str]:
    """The targets in the repository."""
    found = re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page)))
    return [target for target in found if not re.match(r"\w+:", target)]


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub makes of the headings."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def resolves(page: Path, link: str) -> bool:
    name, _, anchor = link.partition("#")
    target = page.parent / name if name else page
    return target.exists() and (not anchor or anchor in anchors(target))


@pytest.mark.parametrize("page", tracked("*.md"), ids=lambda path: str(path.relative_to(ROOT)))
def test_links_and_anchors_resolve(page):
    assert [link for link in links(page) if not resolves(page, link)] == []


def test_a_link_to_a_missing_page_or_heading_is_noticed(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("## Why `cv up`?\n[a](#why-cv-up) [b](page.md#why) [c](no.md) [d](https://example.org)\n")
    assert [link for link in links(page) if not resolves(page, link)] == ["page.md#why", "no.md"]


def test_the_readme_has_under_100_lines_and_links_to_the_index():
    readme = ROOT / "README.md"
    assert len(readme.read_text().splitlines()) < 100
    assert "docs/index.md" in links(readme)


def test_the_index_links_to_every_page():
    docs = ROOT / "docs"
    linked = {docs / link for link in links(docs / "index.md")}
    assert {*docs.glob("*.md"), *docs.glob("guides/*.md")} - linked == {docs / "index.md"}


@pytest.mark.parametrize(
    ("task", "command"),
    [
        ("share a folder", "cv grant "),
        ("restore a machine", "cv restore-backup "),
        ("set a mount option", "cvmount -o "),
        ("add an operation", "rules/"),
    ],
)
def test_the_readme_leads_to_the_section_for_a_task(task, command):
    (name, anchor), *_ = re.findall(rf"\[{task}\]\((.*?)#(.*?)\)", (ROOT / "README.md").read_text(), re.I)
    sections = re.split(r"^##+ ", (ROOT / name).read_text(), flags=re.MULTILINE)
    (section,) = (text for text in sections if text.lower().replace(" ", "-").startswith(f"{anchor}\n"))
    assert command in section


def test_the_reference_is_current():
    is_current = (ROOT / "docs" / "COMMANDS.md").read_text() == reference()
    assert is_current, f"docs/COMMANDS.md is stale; run: {REGENERATE}"


def test_the_reference_leaves_out_no_verb_and_no_server():
    assert len(commandtree.cv(installed_verbs()).below) == len(installed_verbs())
    assert [server.name for server in commandtree.servers()] == list(commandtree.SETTINGS)


def test_every_command_argument_and_option_has_a_description():
    programs = [commandtree.mount_program("cvmount"), commandtree.mount_program("cvumount")]
    topics = [*programs, *commandtree.cv(installed_verbs()).descendants(), *commandtree.servers()]
    rows = [(topic.name, *row) for topic in topics for rows in topic.lists.values() for row in rows]
    assert [(name, term) for name, term, meaning in rows if not meaning] == []


def test_every_verb_of_ours_has_one_task():
    ours = [name for name, verb in installed_verbs().items() if verb.module.startswith("cloudverge_")]
    assert sorted(" ".join(TASKS.values()).split()) == ours, "name it in cli/cloudverge_cli/tasks.py"


def test_every_mount_option_has_a_description():
    m = mountoptions
    words = {*m.KERNEL_WORDS, *m.OWN_WORDS, *m.IGNORED, *m._NO_EFFECT, *m._NOT_POSSIBLE, "x-*"}
    words |= {f"{name}=" for name in m.KERNEL_VALUES | m.OWN_VALUES}
    described = {re.sub(r"=.*", "=", word) for term in m.MEANINGS for word in term.split(", ")}
    assert described == words, f"correct MEANINGS in mountoptions.py, then run: {REGENERATE}"


def test_every_environment_variable_has_a_description():
    source = "\n".join(path.read_text() for path in tracked("*/cloudverge_*/*.py"))
    read = set(re.findall(r'"((?:CLOUDVERGE|XDG)_[A-Z_]+)"', source))
    missing = read - set(commandtree.ENVIRONMENT) - {TINY_CAPS}  # that one is not for users
    assert not missing, f"add them to ENVIRONMENT in commandtree.py, then run: {REGENERATE}"
