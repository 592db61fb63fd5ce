"""The page restores one deletion, and replaces no file that has got the name of a deleted one."""

import re

import httpx


def keys_in(visitor):
    return re.findall(r'name="item" value="([^"]*)" aria-label', visitor.get(f"/trash/{visitor.space}").text)


def test_the_page_names_what_a_folder_leaves_in_the_trash_and_restores_only_that_on_request(ann):
    def restore_these_too(page):
        keys = re.findall(r'type="hidden" name="item" value="([^"]*)"', page)
        (action,) = re.findall(r'value="([^"]*)">Restore these, too', page)
        return ann.post(f"/trash/{ann.space}", data={"do": action, "item": keys}).text

    for name in ("plans/plan", "plans/old/salaries"):
        ann.upload(name, name.encode())
    for name in ("plans/old/salaries", "plans/old", "plans"):
        ann.do("delete", name)
    page = ann.post(f"/trash/{ann.space}", data={"item": ann.trash()["/plans"]}).text
    assert "<li>/plans/old " in page
    assert ann.listed("plans") == ["plan"]
    page = restore_these_too(page)
    assert ann.listed("plans/old") == []
    assert "<li>/plans/old/salaries " in page
    restore_these_too(page)
    assert ann.read("plans/old/salaries").content == b"plans/old/salaries"
    assert ann.trash() == {}


def test_a_folder_that_an_app_has_emptied_file_by_file_returns_whole_but_without_what_others_deleted(
    ann, web_url, password
):
    for name in ("salaries", "a", "b", "sub/c"):
        ann.upload(f"plans/{name}", name.encode())
    with httpx.Client(base_url=web_url, auth=(ann.name, ann.new_password("other")), timeout=30) as other:
        assert other.delete("/dav/plans/salaries").status_code == 204
    with httpx.Client(base_url=web_url, auth=(ann.name, password), timeout=30) as app:
        for name in ("plans/a", "plans/sub/c", "plans/sub", "plans/b", "plans"):
            assert app.delete(f"/dav/{name}").status_code == 204
        entry = f"/remote.php/dav/trashbin/{ann.name}/trash/{ann.trash()['/plans']}"
        assert app.request("MOVE", entry).status_code == 201
    assert (sorted(ann.listed("plans")), ann.listed("plans/sub")) == (["a", "b", "sub"], ["c"])
    assert list(ann.trash()) == ["/plans/salaries"]


def test_deleted_files_whose_name_is_in_use_are_listed_and_return_beside_it(ann):
    for text in (b"first", b"second"):
        ann.upload("report.txt", text)
        ann.do("delete", "report.txt")
    ann.upload("report.txt", b"present")
    keys = keys_in(ann)
    for _ in range(2):  # a double click
        ann.post(f"/trash/{ann.space}", data={"item": keys})
    assert {name: ann.read(name).content for name in ann.listed()} == {
        "report.txt": b"present",
        "report (2).txt": b"second",
        "report (3).txt": b"first",
    }
    assert ann.trash() == {}
