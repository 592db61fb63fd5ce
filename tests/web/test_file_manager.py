"""The list as a file manager: keys, clicks, details, system files, views and the panel of uploads."""

import html
import io
import re
import shutil
import zipfile
from urllib.parse import quote

import pytest
from PIL import ExifTags, Image
from playwright.sync_api import expect

from tests.web.browsing import picture, tus_headers
from tests.web.tour import Tour

pytestmark = pytest.mark.timeout(600)
in_both_sizes = pytest.mark.parametrize("tour", ["desktop", "phone"], indirect=True)


@pytest.fixture
def tour(request, browser, web_url):
    size = getattr(request, "param", "desktop")
    tour = Tour(browser, web_url, size, "light", has_touch=size == "phone")
    yield tour
    tour.context.close()
    assert tour.faults == []


def fill(visitor, *paths):
    for path in paths:
        visitor.upload(path, path.encode())


def keys(tour, *names):
    for name in names:
        tour.page.keyboard.press(name)
        tour.settle()


def selected(tour):
    return tour.page.locator("tbody :checked").evaluate_all("all => all.map((box) => box.value).join('')")


def zipped(answer):
    return sorted(zipfile.ZipFile(io.BytesIO(answer.content)).namelist())


@pytest.mark.slow
@in_both_sizes
def test_a_folder_is_tidied_up_by_keyboard_alone(tour, ann):
    fill(ann, *(f"Trip/{name}" for name in "abcde"))
    tour.enter(ann)
    page = tour.page
    expect(page.locator("h1")).to_have_text("My files")
    keys(tour, "ArrowDown", "Enter", "Control+a")
    assert selected(tour) == "abcde"
    keys(tour, "Escape", "Delete", "ArrowDown", "Shift+ArrowDown", "Shift+ArrowDown", "Shift+ArrowUp")
    keys(tour, "Control+ArrowDown", "Control+ArrowDown", "Space")
    assert selected(tour) == "abd"
    tour.check("keyboard")
    keys(tour, "Delete")
    assert ann.listed("Trip") == ["c", "e"]
    keys(tour, "Home", "F2", "z", "Delete", "Enter")
    assert ann.listed("Trip") == ["e", "z"]
    keys(tour, "Shift+F10", "End", "Enter")
    expect(page.locator("#details")).to_be_focused()
    keys(tour, "Escape")
    expect(page.get_by_role("link", name="z", exact=True)).to_be_focused()
    keys(tour, "Home", "Tab", "Tab")
    expect(page.get_by_role("button", name="Download selected")).to_be_focused()
    keys(tour, "/", "z", "Enter", "Tab", "ArrowDown", "Enter")
    expect(page.locator("pre")).to_have_text("Trip/c")


@pytest.mark.slow
def test_delete_spares_a_selection_that_the_focus_has_left(tour, ann):
    for name in ("a.jpg", "b.jpg", "c.jpg"):
        ann.upload(name, picture())
    tour.enter(ann)
    keys(tour, "ArrowDown", "Enter")
    expect(tour.page.locator(".pswp")).to_be_focused()
    keys(tour, "ArrowRight", "Escape")
    expect(tour.page.get_by_role("link", name="b.jpg", exact=True)).to_be_focused()
    keys(tour, "Delete")
    tour.act("c.jpg", "Details")
    keys(tour, "Escape", "Delete")
    assert len(ann.listed()) == 3
    keys(tour, "Control+a", "Space", "Delete")
    assert ann.listed() == ["c.jpg"]


@pytest.mark.slow
def test_a_file_dropped_on_the_sidebar_goes_there_and_not_to_the_open_team(tour, ann, tmp_path):
    (tmp_path / "private").write_text("x")
    ann.post("/teams", data={"do": "create", "name": "Firm"})
    tour.enter(ann)
    tour.follow("Firm")
    box = tour.page.get_by_role("link", name="My files").bounding_box()
    data = {"items": [], "files": [str(tmp_path / "private")], "dragOperationsMask": 1}
    mouse, event = tour.context.new_cdp_session(tour.page), {"x": box["x"] + 30, "y": box["y"] + 9}
    for step in ("dragEnter", "dragOver", "drop"):
        mouse.send("Input.dispatchDragEvent", event | {"type": step, "data": data})
    tour.says("1 of 1 file uploaded")
    assert (ann.listed(), ann.enter("Firm").listed()) == (["private"], [])


@pytest.mark.slow
def test_rows_are_selected_beside_their_names_and_a_drop_on_a_team_asks_first(tour, ann):
    fill(ann, *"abcd")
    ann.link("a")
    ann.post("/teams", data={"do": "create", "name": "Firm"})
    tour.enter(ann)
    names = tour.page.locator("tbody .name")
    for at, held, wanted in ((3, [], "d"), (0, [], "a"), (2, ["Shift"], "abc"), (1, ["Control"], "ac")):
        names.nth(at).click(modifiers=held)
        assert selected(tour) == wanted
    names.first.drag_to(tour.page.get_by_role("link", name="Firm"))
    tour.says("These shares and links will end")
    assert len(ann.listed()) == 4
    tour.press("Move")
    assert (ann.listed(), ann.enter("Firm").listed()) == (["b", "d"], ["a", "c"])


@pytest.mark.slow
@in_both_sizes
def test_the_details_of_a_tile_lead_to_its_earlier_version(tour, ann, bob):
    exif, photo = Image.Exif(), io.BytesIO()
    exif.get_ifd(ExifTags.IFD.Exif)[ExifTags.Base.DateTimeOriginal] = "2019:07:14 01:30:00"
    Image.new("RGB", (300, 200), "gold").save(photo, "JPEG", exif=exif)
    for name in ("a", "b", "c", "a day at the lake"):
        ann.upload(f"Trip/{name}.jpg", picture())
    ann.upload("Trip/a.jpg", photo.getvalue())
    ann.post(f"/favourite/{ann.space}/Trip/b.jpg", data={"on": "1"})
    ann.share("Trip", bob.name)
    tour.enter(ann)
    tour.follow("Trip")
    tour.check("tiles")
    tour.act("a.jpg", "Select")
    assert selected(tour) == "a.jpg"
    tour.act("a.jpg", "Details")
    for text in (bob.name, *(("Jul 14, 2019, 1:30", "300 × 200") if shutil.which("bwrap") else ())):
        expect(tour.page.locator("#details")).to_contain_text(text)
    tour.check("details")
    tour.follow("View")
    expect(tour.page.locator("img.preview")).to_have_js_property("naturalWidth", 600)
    tour.check("version")
    tour.press("Restore")
    assert ann.read("Trip/a.jpg").content == picture()


@pytest.mark.slow
@in_both_sizes
def test_uploads_appear_as_they_arrive_and_cancelled_ones_leave_nothing(tour, ann):
    tour.enter(ann)
    page, line = tour.page, tour.context.new_cdp_session(tour.page)
    line.send("Network.enable")
    slow = {"offline": False, "latency": 0, "downloadThroughput": -1, "uploadThroughput": 30_000}
    line.send("Network.emulateNetworkConditions", slow)
    sizes = {"a": 1} | dict.fromkeys("bcdefg", 2**21)
    page.locator("#files").set_input_files(
        [{"name": name, "mimeType": "text/plain", "buffer": bytes(size)} for name, size in sizes.items()]
    )
    expect(page.get_by_label("Select a", exact=True)).to_be_visible()
    expect(page.locator("#uploads-total")).to_have_text(re.compile(r"of 12.0 MiB, about \d+ minutes left"))
    tour.check("uploads")
    tour.follow("Recent")
    page.go_back()
    expect(page.get_by_label("Select a", exact=True)).to_be_visible()
    tour.press("Cancel the upload of g")
    with page.expect_response(lambda answer: answer.request.method == "DELETE" and answer.ok):
        tour.press("Cancel the upload of b")
    tour.says("of 8.0 MiB")
    tour.press("Cancel all")
    expect(page.locator("#uploads-state")).to_have_text("1 of 7 files uploaded, 6 cancelled")
    expect(page.locator("#uploads")).to_be_hidden()
    assert ann.listed() == ["a"]


def test_details_have_the_size_of_a_folder_and_need_no_script(ann, bob):
    fill(ann, "a&b+/one", "a&b+/in/two")
    assert "<dd>19 B</dd>" in ann.get(f"{ann.home}?about=a%26b%2B").text
    assert ann.get(f"{ann.home}?about=gone%FF").status_code == 200
    ann.share("a&b+/in", bob.name)
    assert "<dd>11 B</dd>" in bob.get(f"{bob.enter(f'in ({ann.name})').home}?about=").text


def test_earlier_texts_and_converted_pictures_are_shown_with_their_own_contents(ann):
    for text, width in ((b"first draft", 50), (b"second draft", 70)):
        ann.upload("a.txt", text)
        ann.upload("a.tiff", picture("TIFF", (width, 40)))
    text, image = (
        ann.get(f"{ann.home}/{name}?version={ann.versions(name)[0]}").text for name in ("a.txt", "a.tiff")
    )
    assert "first draft" in text
    source = html.unescape(re.search(r'class="preview" src="([^"]*)"', image)[1])
    assert Image.open(io.BytesIO(ann.get(source).content)).width == 50


def test_system_files_are_hidden_but_stay_with_their_folder(ann):
    system = [".DS_Store", "._lake.jpg", "Thumbs.db"]
    fill(ann, "to/x", *(f"Trip/{name}" for name in (*system, ".profile")))
    assert ann.listed("Trip") == [".profile"]
    assert "all 4, with hidden system files" in ann.get(f"{ann.home}/Trip").text
    ann.do("delete-selected", "Trip", item=".profile")
    for url in (f"{ann.home}/Trip", ann.link("Trip")):
        page = ann.get(url).text
        assert all(text in page for text in ("only system files", "Show 3 hidden", "Download all"))
    assert zipped(ann.get(f"/zip/{ann.space}/Trip")) == system
    ann.do("move-selected", "Trip", everything="1", to=f"{ann.home}/to")
    assert ann.listed("to?system=show") == ann.listed("to") != ann.listed("to?system=hide") == ["x"]
    assert zipped(ann.post(f"/zip/{ann.space}/to", data={"everything": "1"})) == [*system, "x"]


def test_each_folder_keeps_its_own_view(ann):
    fill(ann, "Föhr 1/a", "Work/a")
    urls = f"{ann.home}/Föhr 1", ann.link("Work"), ann.home
    for url in urls:
        ann.get(html.unescape(re.search(r'href="([^"]*view=grid)"', ann.get(url).text)[1]))
    assert all("files grid" in ann.get(url).text for url in urls)
    assert "files list" in ann.get(f"{ann.home}/Work").text


@pytest.mark.parametrize(
    "number", ["x", "-1", "²", "9" * 19, "9" * 30, str(2**63 - 1), pytest.param("9" * 5000, id="long")]
)
def test_a_number_that_names_nothing_is_no_error_of_the_server(ann, number):
    fill(ann, "f")
    assert ann.do("restore", "f", item=number).is_client_error
    assert ann.post(f"/trash/{ann.space}", data={"item": f"2f66.{number}"}).is_client_error
    urls = [
        f"{ann.home}/f?version=", f"{ann.home}?page=", f"/raw/{ann.space}/f?item=", f"/thumb/{ann.space}/f?item=",
        f"/thumb/{ann.space}/f?size=", f"/watch/{ann.space}?seq=", "/teams/", "/notices/", "/notices?before=",
        "/shared/by-me?before=", "/shared/with-me?before=",
    ]  # fmt: skip
    assert [url for url in urls if ann.get(url + number).is_server_error] == []
    assert ann.post(f"/upload/{ann.space}", headers=tus_headers("g", quote(number))).is_client_error
