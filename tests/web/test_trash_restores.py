"""The page restores one deletion, and replaces no file that has got the name of a deleted one."""

import re


def keys_in(visitor):
    return re.findall(r'name="item" value="([^"]*)" aria-label', visitor.get(f"/trash/{visitor.space}").text)


def test_the_page_names_what_a_folder_leaves_in_the_trash_and_restores_it_on_request(ann):
    for name in ("plans/plan", "plans/old/salaries"):
        ann.upload(name, name.encode())
    for name in ("plans/old/salaries", "plans/old", "plans"):
        ann.do("delete", name)
    page = ann.post(f"/trash/{ann.space}", data={"item": ann.trash()["/plans"]}).text
    assert "<li>/plans/old " in page
    assert ann.listed("plans") == ["plan"]
    folders = re.findall(r'type="hidden" name="item" value="([^"]*)"', page)
    ann.post(f"/trash/{ann.space}", data={"do": "restore-whole", "item": folders})
    assert ann.read("plans/old/salaries").content == b"plans/old/salaries"
    assert ann.trash() == {}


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
