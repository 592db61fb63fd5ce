"""Moving, copying, deleting and restoring many files at once, also between spaces."""

import os
import re
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.fixtures.cluster import wait_until
from tests.history.conftest import record_always
from tests.history.test_renamed_files import sizes
from tests.history.test_restored_folders import do
from tests.web.browsing import Visitor, mount_of, web_server


def choose(visitor, folder, names, target, do="move"):
    """Select files, and press a button in the chooser at ``target``, such as 7/photos."""
    chooser = visitor.do("choose-selected", folder, item=names).url
    return visitor.post(f"/choose/{target}", params=chooser.params, data={"do": do})


def new_team(visitor, name="team"):
    return visitor.post("/teams", data={"do": "create", "name": name}).url.path.removeprefix("/teams/")


def undo(visitor, page):
    return visitor.do("undo", what=re.search(r'name="what" value="(\w+)"', page.text)[1])


def test_a_move_or_copy_replaces_nothing(ann):
    for name in ("a.txt", "b.txt", "to/a.txt"):
        ann.upload(name, name.encode())
    assert "One got a number" in choose(ann, "", ["a.txt", "b.txt"], f"{ann.space}/to").text
    choose(ann, "to", ["b.txt"], f"{ann.space}/to", "copy")
    assert ann.listed() == ["to"]
    assert {name: ann.read(f"to/{name}").text for name in ann.listed("to")} == {
        "a.txt": "to/a.txt", "a (2).txt": "a.txt", "b.txt": "b.txt", "b (2).txt": "b.txt",
    }  # fmt: skip


def test_a_folder_moves_to_a_team_with_its_times_modes_and_attributes(ann, cluster):
    data, mount = os.urandom(3_000_000), mount_of(cluster, ann.name)
    (mount.path / "trip/empty").mkdir(parents=True)
    file = mount.path / os.fsdecode(b"trip/caf\xe9")
    file.write_bytes(data)
    file.chmod(0o750)
    os.setxattr(file, "user.tag", b"sea")
    os.utime(file, (10**9, 10**9))
    (mount.path / "trip/link").symlink_to("empty")
    mount.sync()
    team = new_team(ann)
    assert "Moved." in choose(ann, "", ["trip"], team).text
    assert (ann.listed(), list(ann.trash())) == ([], ["/trip"])
    moved = mount_of(cluster, ann.name, "--space", team).path / "trip"
    file = moved / file.name
    assert (file.read_bytes(), file.stat().st_mtime, file.stat().st_mode & 0o777) == (data, 10**9, 0o750)
    assert (os.getxattr(file, "user.tag"), os.readlink(moved / "link"), (moved / "link").is_dir()) == (
        b"sea",
        "empty",
        True,
    )


def test_what_does_not_fit_into_the_other_space_stays_where_it_was(ann, cluster):
    for name in "abc":
        ann.upload(f"trip/{name}", bytes(400_000))
    team = new_team(ann)
    cluster.sql("update auth.spaces set quota_bytes = 1000000 where id = $1", int(team))
    assert choose(ann, "", ["trip"], team).status_code == 507
    assert ann.listed("trip") == ["a", "b", "c"]
    assert ann.enter("team").listed() == []


def test_a_folder_cannot_go_into_itself_by_another_way(ann, bob):
    ann.upload("top/inner/file", b"x")
    assert "into itself" in choose(ann, "", ["top"], f"{ann.space}/top/inner").text
    ann.share("top/inner", bob.name, rw="1")
    ann.share("", bob.name, rw="1")
    inner = bob.enter(f"inner ({ann.name})").space
    assert "into itself" in choose(bob.enter(f"{ann.name} ({ann.name})"), "", ["top"], inner).text
    assert ann.listed("top/inner") == ["file"]


def test_a_reader_copies_but_does_not_move(ann, bob):
    ann.upload("shared/a", b"a")
    ann.share("shared", bob.name)
    own, home = bob.space, bob.home
    bob.enter(f"shared ({ann.name})")
    assert choose(bob, "", ["a"], own).status_code == 403
    choose(bob, "", ["a"], own, "copy")
    bob.home = home
    assert bob.listed() == ann.listed("shared") == ["a"]


def test_undo_brings_back_what_was_deleted_and_replaces_nothing_newer(ann):
    for name in ("a", "b", "folder/deep/c"):
        ann.upload(name, b"old")
    page = ann.do("delete-selected", everything="1")
    assert "3 items were moved to the trash" in page.text
    ann.upload("b", b"new")
    assert "except /b" in undo(ann, page).text
    assert [ann.read(name).text for name in ("a", "b", "folder/deep/c")] == ["old", "new", "old"]
    assert ann.get(f"/raw/{ann.space}/b?item={ann.versions('b')[0]}").text == "old"


def test_selected_files_are_deleted_although_another_browser_has_deleted_one_of_them(ann):
    for name in ("a", "c", "kept"):
        ann.upload(name, b"x")
    assert "2 items were moved" in ann.do("delete-selected", item=list("abc")).text
    assert ann.listed() == ["kept"]


@pytest.mark.parametrize("action", ["delete-selected", "choose-selected"])
def test_the_page_says_so_if_all_selected_files_are_gone(ann, action):
    assert "Nothing was done" in ann.do(action, item=["renamed-meanwhile"]).text


def test_the_trash_deletes_a_selection_or_everything_for_good(ann):
    for name in "abc":
        ann.upload(name, b"x")
    ann.do("delete-selected", item=list("abc"))
    ann.post(f"/trash/{ann.space}", data={"do": "purge", "item": ann.trash()["/a"]})
    ann.post(f"/trash/{ann.space}", data={"only": ann.trash()["/b"], "item": ann.trash()["/c"]})
    assert (ann.listed(), list(ann.trash())) == (["b"], ["/c"])
    ann.post(f"/trash/{ann.space}", data={"do": "empty"})
    assert ann.trash() == {}


@pytest.mark.parametrize("deletion", ["rm -r d; rm a", "rm a; rm -r d", "rm d/f; rm a"])
def test_emptying_the_trash_removes_the_earlier_saves_of_hard_links(cluster, ann, deletion):
    mount = mount_of(cluster, ann.name)
    record_always(cluster, mount)
    do(mount, f"mkdir d; printf 1 > a; printf 22 > t; mv t a; ln a d/f; {deletion}")
    ann.post(f"/trash/{ann.space}", data={"do": "empty"})
    assert ann.trash() == {}
    assert sizes(mount, "a") == []


@pytest.mark.parametrize("route", ["/choose/{}?what=0123", "/files/{}?note=deleted&count=x&undo=%3Cb%3E"])
def test_a_forged_address_of_a_selection_does_no_harm(ann, route):
    answer = ann.get(route.format(ann.space))
    assert answer.status_code in (200, 404)
    assert "<b>" not in answer.text


def test_shares_have_different_names_and_addresses_work_for_both_sides(ann, bob):
    for year in ("2025", "2026"):
        ann.upload(f"{year}/Photos/a", year.encode())
        ann.share(f"{year}/Photos", bob.name)
    wait_until(lambda: f"Photos ({ann.name}) " in bob.get(bob.home).text, 15, "both are in the sidebar")
    names = re.findall(rf"Photos \({ann.name}\) \d+", bob.get(bob.home).text)
    assert [bob.enter(name).read("a").text for name in dict.fromkeys(names)] == ["2025", "2026"]
    assert "2025/Photos" not in bob.get(bob.home).text, "a guest learns no name above a shared folder"
    assert " used" not in bob.get(bob.home).text, "that would be of Ann's whole space"
    assert bob.get(f"{ann.home}/2026/Photos/a").url.path == f"{bob.home}/a"
    assert ann.get(f"{bob.home}/a").url.path == f"{ann.home}/2026/Photos/a"
    for other in ("2026", "Photos/a"):
        assert bob.get(f"{ann.home}/{other}").status_code in (403, 404)


@pytest.mark.parametrize("is_guest", [False, True])
def test_undo_leaves_in_the_trash_what_was_deleted_in_the_folder_before(ann, bob, is_guest):
    for name in ("keep.txt", "old.txt", "older/a", "again"):
        ann.upload(f"top/r/{name}", name.encode())
    ann.share("top", bob.name, rw="1")
    who, top = (bob.enter(f"top ({ann.name})"), "") if is_guest else (ann, "top/")
    ann.do("delete-selected", "top/r", item=["old.txt", "older", "again"])
    who.upload(f"{top}r/again", b"new")
    before = who.trash()
    for note in ("Restored. Items that were deleted separately", "Restored."):
        assert note in undo(who, who.do("delete", f"{top}r")).text
        assert who.listed(f"{top}r") == ["again", "keep.txt"]
        assert who.trash() == before
    assert re.findall(r"</time> by (\S+)</td>", who.get(f"/trash/{who.space}").text) == [ann.name] * 3
    assert who.read(f"{top}r/again").text == "new"
    assert sorted(who.trash()) == [f"/{top}r/again", f"/{top}r/old.txt", f"/{top}r/older"]
    who.do("rename", top.rstrip("/"), item="r", name="s")
    assert sorted(who.trash()) == [f"/{top}s/again", f"/{top}s/old.txt", f"/{top}s/older"]
    who.post(f"/trash/{who.space}", data={"do": "restore", "everything": "1"})
    assert who.read(f"{top}s/older/a").text == "older/a"
    assert (who.read(f"{top}s/again").text, who.read(f"{top}s/again (2)").text) == ("new", "again")


def test_deleting_for_good_says_that_an_earlier_item_with_that_name_is_kept(ann):
    for _ in range(2):  # the trash lists only the newest backup of a name
        ann.upload("a~", b"a")
        ann.do("delete", "a~")
    for has_earlier in (True, False):
        page = ann.post(f"/trash/{ann.space}", data={"do": "purge", "item": ann.trash()["/a~"]})
        assert ("an earlier item" in page.text) == has_earlier == bool(ann.trash())


def test_undo_brings_back_the_shares_and_links(ann, bob):
    ann.upload("trip/d\u00eda 1/a.txt", b"a")
    ann.share("trip", bob.name, rw="1")
    folder, file = ann.link("trip/d\u00eda 1"), ann.link("trip/d\u00eda 1/a.txt")
    uploads = re.search(r'http://[^"]+/add/[\w-]+', ann.do("upload-link", "trip").text)[0]
    assert [httpx.get(url, timeout=60).status_code for url in (folder, file, uploads)] == [200] * 3
    (notice,) = re.findall(r"/notices/\d+", bob.get("/notices").text)
    page = ann.do("delete", "trip")
    wait_until(lambda: httpx.get(folder, timeout=60).status_code == 404, 5, "the link has ended")
    restored, log = undo(ann, page).text, ann.get("/activity").text
    assert "Restored." in restored
    assert f"Shared with {bob.name}" in restored
    assert " ended " not in log
    assert f"shared trip with {bob.name} (read and write), in place of an earlier share." in log
    assert "made a link for uploads to trip, in place of an earlier one." in log
    assert re.findall(r"/notices/\d+", bob.get("/notices").text) == [notice]
    assert "d\u00eda 1" in bob.get(notice).text
    assert (
        httpx.get(f"{folder}/raw/a.txt", timeout=60).text == httpx.get(f"{file}/file", timeout=60).text == "a"
    )
    assert httpx.get(uploads, timeout=60).status_code == 200
    bob.enter(f"trip ({ann.name})").upload("from bob", b"b")
    assert ann.listed("trip") == ["d\u00eda 1", "from bob"]


@pytest.mark.parametrize("other_name", ["salary", "top/private"])
def test_undo_brings_back_no_hard_link_that_was_deleted_before(cluster, ann, other_name):
    mount = mount_of(cluster, ann.name)
    (mount / "top").mkdir()
    (mount / other_name).write_text("secret")
    for name in ("top/salary", "top/kept"):
        os.link(mount / other_name, mount / name)
    mount.sync()
    ann.do("delete", "top/salary")
    link, before = ann.link("top"), ann.listed("top")
    assert "Restored." in undo(ann, ann.do("delete", "top")).text
    assert ann.listed("top") == before
    assert httpx.get(f"{link}/raw/kept", timeout=60).text == "secret"
    assert httpx.get(f"{link}/raw/salary", timeout=60).status_code == 404


def test_undo_says_so_if_a_second_request_has_deleted_a_part_of_the_folder(cluster, ann):
    mount = mount_of(cluster, ann.name)
    (mount / "top").mkdir()
    for number in range(1500):
        (mount / f"top/{number}").touch()
    mount.umount()
    with ThreadPoolExecutor(2) as tabs:
        pages = list(tabs.map(lambda _: ann.do("delete", "top"), range(2)))
    said = undo(ann, next(page for page in pages if 'name="what"' in page.text)).text
    is_whole = len(os.listdir(cluster.mount(user=ann.name) / "top")) == 1500
    assert is_whole != ("deleted separately stay in the trash" in said)


def test_undo_says_that_the_link_of_a_file_with_a_hard_link_elsewhere_has_ended(cluster, ann):
    mount = mount_of(cluster, ann.name)
    (mount / "top").mkdir()
    (mount / "top/plan").write_text("plan")
    os.link(mount / "top/plan", mount / "other")
    mount.sync()
    link = ann.link("top/plan")
    assert "have ended" in undo(ann, ann.do("delete", "top")).text
    assert (ann.read("top/plan").text, httpx.get(link, timeout=60).status_code) == ("plan", 404)


@pytest.mark.parametrize("is_folder", [False, True])
def test_undo_shares_no_newer_item_inside_a_folder_that_was_made_anew(ann, is_folder):
    inside = "/a" * is_folder
    ann.upload(f"top/plan{inside}", b"plan")
    link = ann.link("top/plan")
    page = ann.do("delete", "top")
    ann.upload(f"top/plan{inside}", b"private")
    undo(ann, page)
    assert httpx.get(link, timeout=60).status_code == 404


def test_undo_shares_no_newer_folder_with_that_name(ann):
    ann.upload("trip/a", b"a")
    link = ann.link("trip")
    page = ann.do("delete", "trip")
    ann.upload("trip/private", b"p")
    assert "have ended" in undo(ann, page).text
    assert httpx.get(link, timeout=60).status_code == 404


def test_sharing_again_changes_the_share(ann, bob):
    ann.upload("trip/a", b"a")
    ann.share("trip", bob.name, rw="1")
    ann.share("trip", bob.name.upper())
    assert ann.get(f"{ann.home}/trip?share").text.count(f"Stop sharing with {bob.name}") == 1
    assert bob.enter(f"trip ({ann.name})").do("delete", "a").status_code == 403


@pytest.mark.parametrize("action", ["move-selected", "delete-selected"])
def test_undo_puts_nothing_into_another_folder_that_has_got_the_name(ann, action):
    for path in ("a/pay", "a/tax", "public/k"):
        ann.upload(path, b"1")
    pay, tax = (ann.do(action, "a", item=name, to=ann.home) for name in ("pay", "tax"))
    ann.do("rename", item="a", name="old")
    ann.do("rename", item="public", name="a")
    undo(ann, pay)
    assert (ann.listed("a"), ann.listed("old")) == (["k"], ["pay"])
    ann.do("delete", "old")
    assert "was deleted meanwhile" in undo(ann, tax).text
    assert ann.listed("a") == ["k"]


# The metaserver refuses a change before the page waits for it.
REFUSING = """
from cloudverge_web.pages import transfers
async def refused(source, path, to, is_move):
    source.fs.aside.reasons = ["the change was set aside"]
    return path[-1]
transfers.transfer = refused
"""


@pytest.mark.slow
def test_a_refused_move_is_not_counted_as_done(cluster):
    with web_server(cluster, setup=REFUSING) as url, Visitor(url) as ann:
        ann.sign_up().upload("a.txt", b"a")
        ann.do("new-folder", name="to")
        page = choose(ann, "", ["a.txt"], f"{ann.space}/to").text
    assert "was set aside" in page
    assert "were moved" not in page
