"""The editor keeps what the user has typed, and all that the user has not touched."""

import html
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from cloudverge_web.textfiles import TEXT_BYTES
from tests.fixtures.accounts import PASSWORD
from tests.web.browsing import Visitor
from tests.web.tour import SIZES, Tour


class Editor:
    """The editor in a browser without scripts."""

    def __init__(self, visitor, path=""):
        self.visitor = visitor
        self._take(visitor.get(f"/edit/{visitor.space}/{path}"))

    def _take(self, answer):
        self.status, self.page = answer.status_code, answer.text
        self.action = re.search(r'id="editor" method="post" action="([^"]*)"', self.page)[1]
        self.fields = dict(re.findall(r'name="(format|version|found)" value="([^"]*)"', self.page))
        self.text = html.unescape(re.search(r"<textarea[^>]*>\n(.*)</textarea>", self.page, re.DOTALL)[1])

    def save(self, text, **fields):
        self._take(
            self.visitor.post(self.action, data=self.fields | fields | {"text": text.replace("\n", "\r\n")})
        )
        assert self.text == text
        return self.status


def test_a_save_keeps_encoding_mark_and_line_ends(ann):
    for encoding, mark, end in (
        ("utf-8", "", "\n"), ("utf-8", "\ufeff", "\r\n"), ("utf-16-be", "\ufeff", "\r"), ("utf-16-le", "", "\r\n"),
        ("utf-32-le", "\ufeff", "\n"), ("cp1252", "", "\r\n"),
    ):  # fmt: skip
        text = f"{mark}{end}Grüße &amp; </textarea> 1+1 {end}5 €"
        ann.upload("a.txt", text.encode(encoding))
        editor = Editor(ann, "a.txt")
        assert editor.save(editor.text + "\nö") == 200
        assert ann.read("a.txt").content == f"{text}{end}ö".encode(encoding)


def test_a_file_that_a_save_would_change_is_not_offered(ann):
    for data in (
        b"a\r\nb\n",
        "ü".encode() * 40 + b"\xff",
        b"\xef\xbb\xbfa\xfc",
        b"ab\0",
        b"a" * (TEXT_BYTES + 1),
    ):
        ann.upload("a.txt", data)
        assert f"/edit/{ann.space}/a.txt" not in ann.get(f"{ann.home}/a.txt").text
        assert "cannot be edited here" in Editor(ann, "a.txt").page


def test_a_character_that_the_encoding_lacks_can_go_into_a_copy(ann):
    ann.upload("a.txt", "Grüße".encode("cp1252"))
    editor = Editor(ann, "a.txt")
    assert editor.save("Grüße\n→") == 400
    assert "→ in line 2" in editor.page
    assert editor.save(editor.text, save="utf-8") == 200
    assert (ann.read("a.txt").content, ann.read("a (2).txt").text) == ("Grüße".encode("cp1252"), "Grüße\n→")


def test_only_the_version_that_the_user_was_asked_about_is_replaced(ann):
    ann.upload("a.txt", b"one", mtime_ms="1000")
    editor = Editor(ann, "a.txt")
    ann.upload("a.txt", b"two", mtime_ms="1000")
    assert editor.save("mine") == editor.save("mine") == 409
    ann.upload("a.txt", b"six")
    assert editor.save("mine", save="replace") == 409
    assert editor.save("mine", save="replace") == 200
    assert ann.read(f"a.txt?item={ann.versions('a.txt')[0]}").text == "six"


def test_of_two_users_who_save_at_once_one_is_asked(ann, bob):
    ann.upload("ours/a.txt", b"one")
    ann.share("ours", bob.name, rw="1")
    editors = Editor(ann, "ours/a.txt"), Editor(bob.enter(f"ours ({ann.name})"), "a.txt")
    with ThreadPoolExecutor() as pool:
        texts = dict(zip(pool.map(Editor.save, editors, "ab"), "ab", strict=True))
    assert set(texts) == {200, 409}
    assert ann.read("ours/a.txt").text == texts[200]


def test_readers_and_strangers_cannot_save(ann, bob):
    ann.upload("ours/a.txt", b"one")
    editor = Editor(ann, "ours/a.txt")
    editor.visitor = bob
    assert editor.save("mine") in (403, 404)
    ann.share("ours", bob.name)
    editor.action = f"/edit/{bob.enter(f'ours ({ann.name})').space}/a.txt"
    assert editor.save("mine") == 403
    assert editor.action not in bob.get(f"{bob.home}/a.txt").text
    assert ann.read("ours/a.txt").text == "one"


def test_a_new_file_replaces_none_and_a_repeated_save_is_no_conflict(ann):
    assert Editor(ann).save("", name="a") == Editor(ann).save("", name="a") == 200
    assert Editor(ann).save("other", name="a.txt") == 409
    assert Editor(ann).save("other", name="a/b") == 400
    for name in (".env", "b.md", "Dr. Lee", "Plan v1.2"):
        Editor(ann).save("", name=name)
    assert ann.listed() == [".env", "a.txt", "b.md", "Dr. Lee.txt", "Plan v1.2.txt"]
    editor, longest = Editor(ann, "a.txt"), "ü \n" * (TEXT_BYTES // 4)
    assert editor.save(longest) == 200
    assert editor.save(longest + "!") != 200
    assert ann.read("a.txt").text == longest
    assert editor.save("") == 200
    assert ann.read("a.txt").text == ""


def test_the_text_outlasts_a_full_quota_and_a_deleted_folder(cluster, web_url):
    with Visitor(web_url) as eve:
        eve.post("/sign-up", data={"user": eve.name, "password": PASSWORD, "next": "/devices"})
        cluster.sql("update auth.users set quota_bytes = 100000 where name = $1", eve.name)
        eve.home = eve.get("/").url.path
        eve.upload("notes/a.txt", b"one")
        editor = Editor(eve, "notes/a.txt")
        assert editor.save("long" * 50_000) == 507
        assert eve.read("notes/a.txt").text == "one"
        assert editor.save("short") == 200
        eve.do("delete", "notes")
        assert editor.save("mine") == 404


def check_everywhere(tour, name):
    """Check the page at both sizes, light and dark."""
    for size, viewport in SIZES.items():
        tour.page.set_viewport_size(viewport)
        for scheme in ("dark", "light"):
            tour.page.emulate_media(color_scheme=scheme)
            tour.check(f"{name}-{size}-{scheme}")


@pytest.fixture
def tour(browser, web_url, ann):
    tour = Tour(browser, web_url, "desktop", "light")
    tour.enter(ann)
    yield tour
    tour.context.close()


@pytest.mark.slow
def test_a_browser_creates_a_file_and_settles_conflicts(tour, ann):
    page, text, tour.expected_status = tour.page, tour.page.locator("textarea"), 409
    page.goto(f"/edit/{ann.space}")
    page.get_by_label("Name of the file").fill("a.md")
    text.fill("\n# Shopping\n- [x] ~~milk~~\n- [ ] bread")
    tour.check_everywhere("new-file")
    text.press("Control+s")
    tour.says("Saved.")
    tour.follow("Close")
    expect(page.get_by_label("milk")).to_be_checked()
    tour.check("tasks")
    tour.follow("Edit")
    expect(text).to_have_value(ann.read("a.md").text)
    for button, name in (
        ("Replace it with my text", "a.md"),
        ("Create it again", "a.md"),
        ("Keep both", "a (2).md"),
    ):
        ann.do("delete", "a.md") if button == "Create it again" else ann.upload("a.md", b"theirs")
        text.fill(button)
        tour.press("Save")
        tour.says("Your text is not saved")
        if button == "Keep both":
            check_everywhere(tour, "conflict")
        tour.press(button)
        tour.says("Saved.")
        assert ann.read(name).text == button
    assert ann.read("a.md").text == "theirs"
    assert not tour.faults


@pytest.mark.slow
def test_typed_text_outlasts_leaving_a_lost_network_and_an_ended_sign_in(tour, ann):
    page, text = tour.page, tour.page.locator("textarea")
    ann.upload("a.txt", b"one")
    page.goto(f"/edit/{ann.space}/a.txt")
    expect(page.locator("[data-watch]")).to_have_count(0)
    text.fill("mine")
    tour.follow("Close")  # Playwright answers no
    expect(text).to_have_value("mine")
    tour.context.set_offline(True)
    tour.press("Save")
    tour.says("does not answer")
    tour.context.set_offline(False)
    cookies = tour.context.cookies()
    tour.context.clear_cookies()
    tour.press("Save")
    tour.says("Your sign-in has ended")
    tour.context.add_cookies(cookies)
    ann.upload("a.txt", b"theirs")
    page.on("dialog", lambda dialog: dialog.accept())
    tour.follow("Close")
    tour.says("theirs")
    page.go_back()
    expect(text).to_have_value("mine")
    tour.press("Save")
    tour.says("was changed since")
    ann.do("delete", "a.txt")
    page.reload()
    expect(text).to_be_visible()
    expect(text).to_have_value("mine")
    ann.upload("a.txt", b"new")
    page.get_by_text("Discard my changes").click()
    expect(text).to_have_value("new")
