"""Sharing on the page: folders with users, files by links, and what administrators see."""

import re

import httpx

from tests.fixtures.cluster import wait_until


def test_a_shared_folder_appears_on_the_page_of_the_other_user(ann, bob):
    ann.upload("trip/map.txt", b"north")
    ann.upload("diary.txt", b"secret")
    page = ann.post(f"{ann.home}/trip", data={"do": "share", "to": bob.name}).text
    assert "may read it" in page
    shared = re.compile(r'href="(/files/g\d+)"')
    wait_until(lambda: shared.search(bob.get(bob.home).text), 10, "the folder is on Bob's page")
    bob.home = shared.search(bob.get(bob.home).text)[1]
    assert bob.listed() == ["map.txt"]
    assert bob.get(f"/raw/{bob.space}/map.txt").content == b"north"
    assert bob.do("delete", "map.txt").status_code == 403
    grant = re.search(r'name="grant" value="(\d+)"', page)[1]
    ann.post(f"{ann.home}/trip", data={"do": "share", "grant": grant})
    route = f"/raw/{bob.space}/map.txt"
    wait_until(lambda: bob.get(route).status_code in (403, 404), 5, "Bob cannot read the file any more")


def test_a_stranger_opens_a_public_link(ann):
    ann.upload("cat.jpg", b"miau")
    page = ann.post(f"{ann.home}/cat.jpg", data={"do": "link", "max_downloads": "1"}).text
    url = re.search(r'<a href="([^"]*/l/[^"]*)"', page)[1]
    assert "cat.jpg" in httpx.get(url, timeout=60).text
    assert "everybody with the link" in ann.get(f"{ann.home}/cat.jpg").text


def test_files_are_found_by_a_part_of_their_name(ann):
    ann.upload("a/deep/Thesis-final.pdf", b"%PDF")
    ann.upload("a/other", b"")
    found = ann.get(f"/search/{ann.space}", params={"name": "thesis"}).text
    assert "a/deep/Thesis-final.pdf" in found
    assert "a/other" not in found
    assert "No file or folder" in ann.get(f"/search/{ann.space}", params={"name": "100%"}).text


def test_the_log_says_who_changed_a_file(ann):
    ann.upload("plan.txt", b"1")
    ann.do("move", "plan.txt", folder="/", name="plan-b.txt")
    assert f"{ann.name}" in ann.get(f"/log/{ann.space}/plan-b.txt").text


def test_only_administrators_see_the_accounts(ann, bob, cluster):
    assert ann.get("/admin").status_code == 403
    cluster.sql("update auth.users set admin = true where name = $1", ann.name)
    wait_until(lambda: ann.get("/admin").status_code == 200, what="the web server asks auth again")
    assert bob.name in ann.get("/admin/accounts").text
    assert "Set the quota" in ann.post("/admin", data={"do": "quota", "user": bob.name, "size": "5G"}).text
    assert "5.0 GiB" in ann.get("/admin/accounts").text
    invitation = ann.post("/admin", data={"do": "invite"}).text
    assert "The new invitation is" in invitation
