"""The rows of a list: their menu, marks, renaming in place, dragging, and undoing a move."""

import io
import re
import shutil
import subprocess
import zipfile

import pytest
from playwright.sync_api import expect

from tests.web.browsing import picture
from tests.web.tour import SIZES, Tour

pytestmark = pytest.mark.timeout(600)
ODD = "<b>$& 100% #1?*.txt"


@pytest.fixture
def tour(browser, web_url):
    tour = Tour(browser, web_url, "desktop", "light")
    yield tour
    tour.context.close()
    assert tour.faults == []


def row(tour, name):
    return tour.page.locator("tr", has=tour.page.get_by_label(f"Select {name}", exact=True))


def fill(visitor, *paths):
    for path in paths:
        visitor.upload(path, path.encode())


def test_the_menu_acts_on_its_row_or_on_the_selection_that_has_the_row(tour, ann, bob):
    fill(ann, "Trip/plan.txt", "a.docx", "b.xlsx", ODD)
    ann.share("Trip", bob.name)
    tour.enter(ann)
    page = tour.page
    expect(row(tour, "Trip").get_by_role("img", name=bob.name)).to_be_visible()
    expect(row(tour, "b.xlsx").locator(".name use")).to_have_attribute("href", re.compile("#sheet"))
    tour.act(ODD, "Add to favourites")
    expect(row(tour, ODD).get_by_role("img", name="Favourite")).to_be_visible()
    row(tour, ODD).click(button="right")
    tour.check_everywhere("row-menu")
    assert tour.download("Download", "menuitem") == ODD.encode()
    tour.act(ODD, "Remove from favourites")
    expect(page.get_by_role("img", name="Favourite")).to_have_count(0)
    tour.mark("a.docx")
    tour.mark("b.xlsx")
    row(tour, "a.docx").click(button="right")
    assert zipfile.ZipFile(io.BytesIO(tour.download("Download", "menuitem"))).namelist() == [
        "a.docx",
        "b.xlsx",
    ]
    tour.act(ODD, "Delete")
    assert ann.listed() == ["Trip", "a.docx", "b.xlsx"]
    tour.follow("Trip")
    for action, address in (("Share", r"plan.txt\?share"), ("Edit", "/edit/.*plan.txt"),
                            ("Activity", "/log/.*plan.txt"),
                            ("Move or copy", "/choose/")):  # fmt: skip
        tour.act("plan.txt", action)
        expect(page).to_have_url(re.compile(address))
        page.goto(f"{ann.home}/Trip")
    tour.enter(bob.enter(f"Trip ({ann.name})"))
    tour.follow("Actions for plan.txt")
    expect(page.get_by_role("menuitem")).to_have_text(["Download", "Add to favourites", "Copy", "Details"])


def test_other_lists_have_the_menu_and_the_share_dialog_returns_to_each(tour, ann, bob):
    fill(ann, f"Trip/{ODD}")
    fill(bob, "Work/offer.txt")
    bob.share("Work", ann.name)
    tour.enter(ann)
    page = tour.page
    tour.follow("Recent")
    page.set_viewport_size({"width": 1280, "height": 200})
    tour.act(ODD, "Add to favourites")
    expect(page.get_by_role("img", name="Favourite")).to_be_in_viewport()
    page.set_viewport_size(SIZES["desktop"])
    page.locator("tr", has_text="offer.txt").click(button="right")
    expect(page.get_by_role("menuitem")).to_have_text(
        ["Open", "Download", "Add to favourites", "Show in its folder"]
    )
    tour.check_everywhere("recent")
    assert tour.download("Download", "menuitem") == b"Work/offer.txt"
    for url in (f"{ann.home}/Trip", "/recent", "/favourites", f"/search/{ann.space}?name=%24%26+txt"):
        page.goto(url)
        tour.act(ODD, "Share")
        tour.press("Make a public link")
        page.keyboard.press("Escape")
        expect(page).to_have_url(url)
    tour.act(ODD, "Remove from favourites")
    expect(page.get_by_role("img", name="Favourite")).to_have_count(0)
    tour.act(ODD, "Show in its folder")
    expect(page).to_have_url(f"{ann.home}/Trip")
    tour.follow("Recent")
    tour.act("offer.txt", "Open")
    tour.says("Work/offer.txt")


def test_the_keyboard_renames_in_place_and_a_name_in_use_is_refused(tour, ann):
    fill(ann, "a.txt", "b.txt")
    tour.enter(ann)
    tour.follow("Size")
    page, keys, field = tour.page, tour.page.keyboard, tour.page.get_by_label("New name")
    page.get_by_role("link", name="a.txt", exact=True).focus()
    for key in ("Shift+F10", "Escape", "Enter", *["ArrowUp"] * 5, "Enter", "x", "Escape"):
        keys.press(key)
    expect(page.get_by_role("link", name="a.txt", exact=True)).to_be_focused()
    tour.expected_status = 409
    for key in ("F2", "b", "Enter"):
        keys.press(key)
    expect(page.get_by_role("alert")).to_contain_text(re.compile("b.txt", re.IGNORECASE))
    expect(field).to_have_value("b.txt")
    tour.check_everywhere("renaming")
    field.fill(ODD)
    tour.press("Save the name")
    expect(page.get_by_role("link", name=ODD, exact=True)).to_be_focused()
    assert "sort=size" in page.url
    assert (ann.listed(), ann.read("b.txt").text) == ([ODD, "b.txt"], "b.txt")


def test_dragged_rows_go_to_a_folder_or_up_the_trail_and_replace_nothing(tour, ann):
    fill(ann, "Trip/a.txt", "a.txt")
    ann.upload("b.jpg", picture())
    tour.enter(ann)
    tour.mark("a.txt")
    tour.mark("b.jpg")
    row(tour, "b.jpg").locator(".name a").drag_to(row(tour, "Trip"), source_position={"x": 15, "y": 15})
    tour.says("2 items were moved. One got a number")
    assert (ann.listed(), ann.read("Trip/a.txt").text) == (["Trip"], "Trip/a.txt")
    tour.press("Undo")
    tour.says("2 items were moved back.")
    assert (ann.listed(), ann.listed("Trip")) == (["Trip", "a.txt", "b.jpg"], ["a.txt"])
    tour.follow("Trip")
    row(tour, "a.txt").locator(".size").drag_to(tour.page.locator(".trail a"))
    tour.says("This folder is empty.")
    assert ann.read("a (2).txt").text == "Trip/a.txt"


def test_undoing_a_move_neither_takes_nor_replaces_a_newer_file(ann):
    fill(ann, "to/other", "a", "b")
    key = ann.do("move-selected", item=["a", "b"], to=f"{ann.home}/to").url.params["undo"]
    ann.do("delete", "to/b")
    for path in ("a", "to/b"):
        ann.upload(path, b"newer")
    assert "Some items were not moved back" in ann.do("undo", what=key).text
    assert [ann.read(path).text for path in ("a", "a (2)", "to/b")] == ["newer", "a", "newer"]


def test_rows_cannot_be_dropped_into_themselves_or_where_the_user_may_not_write(ann, bob):
    fill(ann, "Trip/a")
    for to in ("", "/files/", f"{ann.home}/Trip", f"{ann.home}/.."):
        assert ann.do("move-selected", item="Trip", to=to).is_client_error
    question = ann.do("move-selected", item="Trip", to=bob.home)
    assert bob.name not in question.text
    assert ann.post(question.url, data={"do": "move"}).is_client_error
    for item in ([], "..", "Trip%2Fa"):
        assert ann.do("rename", item=item, name="b").is_client_error
    assert (ann.listed(), ann.listed("Trip"), bob.listed()) == (["Trip"], ["a"], [])


def test_on_a_phone_files_fill_the_screen_and_the_rest_is_in_the_drawer(tour, ann):
    ann.upload("a.jpg", picture())
    page = tour.page
    page.set_viewport_size(SIZES["phone"])
    tour.enter(ann)
    assert row(tour, "a.jpg").bounding_box()["y"] < 160
    tour.open("New")
    tour.check_everywhere("new")
    page.set_viewport_size(SIZES["phone"])
    with page.expect_file_chooser() as chooser:
        page.get_by_label("Upload files").click()
    chooser.value.set_files({"name": "b.txt", "mimeType": "text/plain", "buffer": b"b"})
    expect(row(tour, "b.txt")).to_be_visible()
    tour.press("Menu")
    tour.check("drawer")
    tour.follow("Trash")
    tour.says("The trash is empty.")
    expect(page.locator("#places")).to_be_hidden()
    page.goto("/search?name=a.jpg")
    expect(page.locator(".name img")).not_to_have_js_property("naturalWidth", 0)


@pytest.mark.skipif(not shutil.which("ffmpeg"), reason="needs ffmpeg")
def test_the_viewer_plays_a_video_between_pictures_and_stops_it(tour, ann, tmp_path):
    film = tmp_path / "b.webm"
    subprocess.run(["ffmpeg", "-v", "error", "-f", "lavfi", "-i", "color=teal:d=90:r=1", film], check=True)
    ann.upload("a.jpg", picture())
    ann.upload("b.webm", film.read_bytes())
    tour.expected_status = 404  # where the server cannot make thumbnails of videos
    tour.enter(ann)
    tour.follow("a.jpg")
    tour.press("Next")
    video = tour.page.locator(".pswp video")
    expect(video).not_to_have_js_property("currentTime", 0)
    tour.check("video")
    tour.press("Previous")
    expect(video).to_have_js_property("paused", True)
    tour.press("Close")
    expect(tour.page).not_to_have_url(re.compile("#picture"))
    tour.follow("b.webm")
    expect(video).not_to_have_js_property("currentTime", 0)
