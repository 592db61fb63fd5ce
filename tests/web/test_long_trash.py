"""The trash on the page and in apps, with more entries than one page shows."""

import html
import re

import pytest

from tests.fixtures.cluster import program
from tests.history.conftest import record_always
from tests.web.browsing import mount_of

COUNT = 520


def until_of(page):
    return re.search(r'name="seq" value="(\d+)"', page.text)[1]


def paths_on(page):
    return re.findall(r'name="item" value="[^"]*" aria-label="Select ([^"]*)"', page.text)


@pytest.mark.slow
def test_each_entry_is_on_one_page_and_all_come_back(cluster, ann):
    mount = mount_of(cluster, ann.name)
    record_always(cluster, mount)
    files = [mount / f"{number}.txt" for number in range(COUNT)]
    for change in (lambda file: file.write_text("x"), lambda file: file.unlink()):
        for file in files:
            change(file)
        mount.sync()
    pages = [ann.get(f"/trash/{ann.space}")]
    while older := re.search(r'href="([^"]*)" rel="next"', pages[-1].text):
        pages.append(ann.get(html.unescape(older[1])))
    assert len(pages) == 2
    assert sorted(path for page in pages for path in paths_on(page)) == sorted(
        f"/{file.name}" for file in files
    )
    form = {"do": "restore", "everything": "1", "seq": until_of(pages[0])}
    ann.post(f"/trash/{ann.space}", data=form, timeout=None)  # the answer comes after the last file
    assert ann.trash() == {}
    assert all(file.read_text() == "x" for file in files)


@pytest.mark.parametrize("form", [{"do": "empty"}, {"do": "purge", "everything": "1"}], ids=["empty", "all"])
def test_what_is_deleted_after_the_page_was_loaded_stays_in_the_trash(ann, form):
    for name in "ab":
        ann.upload(name, b"x")
    ann.do("delete-selected", item=["a"])
    until = until_of(ann.get(f"/trash/{ann.space}"))
    ann.do("delete-selected", item=["b"])
    page = ann.post(f"/trash/{ann.space}", data=form | {"seq": until})
    assert "except for the items below" in page.text
    assert list(ann.trash()) == ["/b"]


@pytest.mark.parametrize("do", ["empty", "purge"])
def test_the_page_names_the_snapshots_that_keep_a_file_from_the_trash(cluster, ann, do):
    ann.upload("a", b"x")
    program("cv", "snapshot", mount_of(cluster, ann.name).path, "handed-in")
    ann.do("delete-selected", item=["a"])
    page = ann.post(f"/trash/{ann.space}", data={"do": do, "item": ann.trash()["/a"]})
    assert "still have some of them: handed-in." in page.text
    assert ann.trash() == {}


@pytest.mark.parametrize("is_deleted", [True, False])
def test_emptying_takes_a_listed_file_although_a_newer_one_has_got_its_name(ann, is_deleted):
    ann.upload("a", b"listed")
    ann.do("delete-selected", item=["a"])
    until = until_of(ann.get(f"/trash/{ann.space}"))
    ann.upload("a", b"newer")
    if is_deleted:
        ann.do("delete-selected", item=["a"])
    ann.post(f"/trash/{ann.space}", data={"do": "empty", "seq": until})
    if not is_deleted:
        ann.do("delete-selected", item=["a"])
    ann.post(f"/trash/{ann.space}", data={"do": "purge", "item": ann.trash()["/a"]})
    assert ann.trash() == {}


def test_emptying_takes_a_file_that_had_a_namesake_when_the_page_was_loaded(cluster, ann):
    mount = mount_of(cluster, ann.name)
    ann.upload("a", b"deleted")
    ann.upload("other", b"x")
    ann.do("delete-selected", item=["a", "other"])
    (mount / "a").write_text("young")
    mount.sync()
    until = until_of(ann.get(f"/trash/{ann.space}"))
    assert sorted(ann.trash()) == ["/a", "/other"]
    (mount / "a").rename(mount / "b")
    mount.sync()
    ann.post(f"/trash/{ann.space}", data={"do": "empty", "seq": until})
    assert ann.trash() == {}


@pytest.mark.parametrize("query", ["before=x", "skip=-1", "before=" + "9" * 30])
def test_a_forged_address_of_a_page_is_refused(ann, query):
    assert ann.get(f"/trash/{ann.space}?{query}").status_code == 400
