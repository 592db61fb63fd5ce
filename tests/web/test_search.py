"""The search by words, and the list of a large folder."""

import html
import re

import pytest

from cloudverge_web.pages.listing import SORTED_MAX
from tests.web.browsing import mount_of


def found(visitor, text):
    page = visitor.get("/search", params={"name": text}).text
    assert "could not be searched" not in page
    return sorted(html.unescape(path) for path in re.findall(r"<small>[^/<]*/([^<]*)</small>", page))


def test_names_are_found_regardless_of_case_accents_and_order(ann):
    names = {
        "ärzte": "Ärzte.txt", "elodie": "Élodie CV.txt", "отчет": "Отчёт.txt", "Müller": "Mu\u0308ller Rechnung.txt",
        "2025 tax": "a/Tax return 2025.txt", "*.pdf": "b/x.PDF", "budget": "familybudget",
        "報告": "月報告.txt", "q": "Q",
    }  # fmt: skip
    for name in names.values():
        ann.upload(name, b"")
    assert {text: found(ann, text) for text in names} == {text: [name] for text, name in names.items()}


def test_the_index_follows_changes_and_is_made_again_after_a_crash(ann, cluster):
    for name in ("report-1", "report-2"):
        ann.upload(f"old/{name}", b"")
    assert len(found(ann, "report")) == 2
    ann.do("delete", "old/report-1")
    ann.do("move", "old/report-2", name="Résumé")
    ann.do("move", "old", name="new")
    ann.upload("report-3", b"")
    assert (found(ann, "report"), found(ann, "resume")) == (["report-3"], ["new/Résumé"])
    for table in ("name_index", "name_indexed"):
        cluster.sql(f"delete from meta.{table} where space = $1", int(ann.space))
    assert found(ann, "resume") == ["new/Résumé"]


def test_all_places_of_a_user_are_searched_and_nothing_else(ann, bob):
    for name in ("shared/budget 1", "private/budget 2"):
        ann.upload(name, b"")
    bob.upload("budget 3", b"")
    ann.share("shared", bob.name)
    bob.enter(f"shared ({ann.name})")
    assert found(bob, "budget") == ["budget 1", "budget 3"]
    assert found(bob, "private") == found(bob, "shared") == []


@pytest.mark.slow
def test_a_large_folder_is_listed_in_pages_and_hides_no_match_from_a_guest(ann, bob, cluster):
    mount, names = mount_of(cluster, ann.name), [f"photo {number:04}" for number in range(SORTED_MAX + 50)]
    (mount.path / "large/zoo").mkdir(parents=True)
    for name in names:
        (mount.path / "large" / name).touch()
    mount.sync()
    ann.upload("shared/photo for Bob", b"")
    ann.share("shared", bob.name)
    bob.enter(f"shared ({ann.name})")
    assert [name for page in range(1, 12) for name in ann.listed(f"large?page={page}")] == ["zoo", *names]
    assert ann.listed("large?sort=name&reverse")[:2] == ["zoo", names[-1]]
    assert "photo 0007" in ann.get("/search", params={"name": "0007"}).text
    assert found(bob, "photo") == ["photo for Bob"]
    link = ann.link("large")
    assert "photo 2049" in ann.get(f"{link}?page=11").text
