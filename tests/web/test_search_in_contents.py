"""The search in contents: what is found, by whom, and when words leave the index."""

import json
import os
import re
import subprocess

import httpx
import pytest

from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import try_program, wait_until
from tests.web.browsing import mount_of
from tests.web.documents import BROKEN_PDF, ENDINGS, document, zip_bomb
from tests.web.test_search import found


def indexed(visitor):
    """Wait until the page says that no file waits."""
    wait_until(
        lambda: 'id="index-state"' not in visitor.get("/search?name=x").text,
        90,
        "all is indexed",
        every_s=0.5,
    )


def stored_words(cluster, visitor):
    rows = cluster.sql(
        "select unnest(tsvector_to_array(words)) as word from meta.file_facts where space = $1",
        int(visitor.space),
    )
    return {row["word"].partition("/")[2] for row in rows}


def test_a_word_is_found_in_each_kind_of_document_after_the_names(ann):
    for ending in ENDINGS:
        ann.upload(f"lease.{ending}", document(ending, "The boiler (la chaudière) is new. 房东负责锅炉维修"))
    ann.upload("z boiler.txt", b"a boiler")
    indexed(ann)
    for words in ("chaudiere", "CHAUDIÈRE", "new boil", "锅炉"):
        assert found(ann, words) == sorted(f"lease.{ending}" for ending in ENDINGS), words
    names = re.findall("<bdi>(.*)</bdi>", ann.get("/search?name=boiler").text)
    assert (names[0], len(names)) == ("z boiler.txt", len(ENDINGS) + 1)
    assert found(ann, "boiler roof") == found(ann, "') | !x:* \\") == []
    assert ann.get(f"/context/{ann.space}/lease.docx?words=boiler").json()[:2] == ["The ", "boiler"]
    assert "at most 255 characters" in ann.get(f"/context/{ann.space}/lease.docx?words={'a' * 256}").text


@pytest.mark.slow
def test_a_guest_finds_only_what_is_in_the_shared_folder_now(ann, bob, cluster):
    for path, text in {
        "shared/a.txt": b"boiler salary",
        "shared/b.txt": b"boiler",
        "c.txt": b"boiler diary",
    }.items():
        ann.upload(path, text)
    indexed(ann)
    mount = mount_of(cluster, ann.name)
    (mount / "shared/a.txt").write_text("boiler")
    mount.sync()
    ann.share("shared", bob.name)
    bob.enter(f"shared ({ann.name})")
    assert found(bob, "salary") == found(bob, "diary") == []
    indexed(ann)
    assert found(bob, "boiler") == ["a.txt", "b.txt"]
    (mount / "shared/b.txt").rename(mount / "b.txt")
    (mount / "c.txt").rename(mount / "shared/d.txt")
    mount.sync()
    assert found(bob, "boiler") == ["a.txt", "d.txt"], "a move needs no new extraction"
    assert bob.get(f"/context/{ann.space}/b.txt?words=boiler").status_code == 404
    assert cv(cluster, ann, "revoke", bob.space[1:]).returncode == 0
    assert "a.txt" not in bob.get("/search?name=boiler").text
    context = f"/context/{bob.space}/a.txt?words=boiler"
    wait_until(lambda: bob.get(context).status_code != 200, 15, "the context is refused")


def cv(cluster, visitor, *words):
    return try_program("cv", *words, "--cluster", cluster.home, "--user", visitor.name)


@pytest.mark.slow
def test_words_leave_the_database_with_a_change_a_deletion_or_a_purge(ann, cluster):
    mount = mount_of(cluster, ann.name)
    words = "cut", "punched", "deleted", "renamed", "purged", "kept"
    for word in words:
        (mount / f"{word}.txt").write_text(f"a {word}")
    mount.sync()
    indexed(ann)
    assert stored_words(cluster, ann) == {"a", *words}
    (mount / "purged.txt").write_text("a")
    mount.sync()
    assert try_program("cv", "purge", "--yes", mount / "purged.txt").returncode == 0
    assert "purged" not in stored_words(cluster, ann)
    os.truncate(mount / "cut.txt", 1)
    subprocess.run(["fallocate", "-p", "-l", "4096", mount / "punched.txt"], check=True)
    (mount / "deleted.txt").unlink()
    (mount / "renamed.txt").rename(mount / "renamed.bin")
    mount.sync()
    wait_until(lambda: stored_words(cluster, ann) == {"a", "kept"}, 30, "the words are gone without a search")


@pytest.mark.slow
def test_the_command_searches_contents_only_with_its_flag(ann, cluster):
    mount_of(cluster, ann.name)
    ann.upload("lease.txt", b"boiler")
    ann.upload("z boiler.txt", b"boiler")
    indexed(ann)
    [plain] = json.loads(cv(cluster, ann, "search", "boiler", "--json").stdout)
    assert set(plain) == {"place", "path", "kind", "size", "mtime"}
    rows = json.loads(cv(cluster, ann, "search", "boiler", "--json", "--contents").stdout)
    assert [(row["path"], row["match"]) for row in rows] == [
        ("z boiler.txt", "name"),
        ("lease.txt", "contents"),
    ]


@pytest.mark.slow
def test_a_zip_bomb_and_a_broken_pdf_get_one_attempt_each(ann, cluster):
    ann.upload("bomb.docx", zip_bomb())
    ann.upload("broken.pdf", BROKEN_PDF)
    indexed(ann)
    rows = "select ending, xmin::text, has_failed from meta.file_facts where space = $1 and ending <> 'txt' order by 1"
    before = cluster.sql(rows, int(ann.space))
    assert before[1]["has_failed"]
    ann.do("move", "broken.pdf", name="renamed.pdf")
    ann.upload("good.txt", b"boiler")
    indexed(ann)
    assert (found(ann, "boiler"), cluster.sql(rows, int(ann.space))) == (["good.txt"], before)


@pytest.mark.slow
def test_a_space_waits_for_a_browser_and_takes_no_words_of_a_file_that_has_changed_meanwhile(ann, cluster):
    ann.post("/sign-out")
    mount, auth = mount_of(cluster, ann.name), cluster.report["auth_url"]
    (mount / "a.txt").write_text("salary")
    mount.sync()
    token = httpx.post(
        f"{auth}/v1/login", json={"user": ann.name, "password": PASSWORD, "device": "test"}
    ).json()["access_token"]

    def backlog(method="GET", **facts):
        ticket = httpx.post(
            f"{auth}/v1/tickets", json={"space": int(ann.space)}, headers={"authorization": f"Bearer {token}"}
        ).json()
        headers = {"authorization": f"Bearer {ticket['ticket']}"}
        return httpx.request(
            method, f"{ticket['metaserver_url']}/v1/backlog", json=facts or None, headers=headers
        ).json()

    wait_until(lambda: backlog()["files"], 30, "the file is due", every_s=0.5)
    [old] = backlog()["files"]
    assert "not indexed yet" in cv(cluster, ann, "search", "--contents", "salary").stderr
    (mount / "a.txt").write_text("boiler")
    mount.sync()
    assert backlog("POST", **old, outcome="read", words="salary") is False
    ann.post("/sign-in", data={"user": ann.name, "password": PASSWORD})
    indexed(ann)
    assert backlog("POST", **old, outcome="read", words="salary") is False
    assert stored_words(cluster, ann) == {"boiler"}
