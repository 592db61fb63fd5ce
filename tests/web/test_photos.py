"""The timeline of photos, and both kinds of finding in a browser."""

import calendar
import html
import io
import os
import re
import zipfile

import pytest
from hypothesis import given, strategies
from playwright.sync_api import expect

from cloudverge_client.account.answers import Indexed, ListedFile
from cloudverge_protocol.photolibrary import LIVE_BYTES_MAX, Shot, live_videos
from cloudverge_web.devices import Place
from cloudverge_web.pages.photos import PAGE_TILES
from cloudverge_web.timeline import merged
from tests.web.browsing import mount_of
from tests.web.documents import ENDINGS, document, photo, video
from tests.web.test_search_in_contents import indexed
from tests.web.tour import Tour

SMALL = strategies.integers(0, 4)


@given(
    strategies.lists(strategies.dictionaries(SMALL, SMALL), max_size=4),
    strategies.sets(SMALL),
    strategies.integers(1, 3),
)
def test_the_pages_have_each_photo_once_also_with_equal_dates_and_hidden_photos(spaces, hidden, limit):
    def answer(dates, before):
        older = sorted(((at, ino) for ino, at in dates.items() if (at, ino) < before), reverse=True)
        files = [ListedFile(ino, "", 0, 0, 0, 0) for _, ino in older[:limit] if ino not in hidden]
        return Indexed(files, times=dates, rest=older[limit - 1] if older[limit:] else None)

    seen, before = [], (9, 0)
    while before:
        page, before = merged(
            [(n, Place(n), answer(each, before)) for n, each in enumerate(spaces)] * 2, limit
        )
        seen += [each.position for each in page]
    assert seen == sorted(
        ((at, ino) for each in spaces for ino, at in each.items() if ino not in hidden), reverse=True
    )


def timeline(visitor, query=""):
    """The headings and names of one page."""
    page = visitor.get(f"/photos{query}").raise_for_status().text
    return [
        html.unescape(month or name) for month, name in re.findall(r'"><h2>([^<]*)|data-name="([^"]*)"', page)
    ]


@pytest.mark.slow
def test_photos_and_videos_are_ordered_by_the_date_taken_or_else_by_their_last_change(ann, bob, cluster):
    ann.upload("shared/new year.jpg", photo("2019:12:31 23:59:59"))
    ann.upload("private.jpg", photo("1965:01:01 00:00:00"))
    ann.upload("film.mp4", video("2020:01:01 00:00:00"))
    for name in ("undated.jpg", "._undated.jpg", ".cache/small.jpg"):
        ann.upload(name, photo())
    indexed(ann)
    mount = mount_of(cluster, ann.name)
    os.utime(mount / "undated.jpg", (0, calendar.timegm((2019, 12, 5, 0, 0, 0))))
    mount.sync()
    older = ["December 2019", "new year.jpg", "undated.jpg", "January 1965", "private.jpg"]
    assert timeline(ann) == ["January 2020", "film.mp4", *older]
    assert (timeline(ann, "?year=2019"), timeline(ann, "?year=1")) == (older, [])
    bob.upload("own.jpg", photo("2021:03:01 10:00:00"))
    ann.share("shared", bob.name)
    indexed(bob.enter(f"shared ({ann.name})"))
    assert timeline(bob) == ["March 2021", "own.jpg", "December 2019", "new year.jpg"]
    assert years(bob) == ["2021", "2019"]


def years(visitor):
    return re.findall(r'href="/photos\?year=(\d+)', visitor.get("/photos").text)


def tiles(visitor):
    """The values of the checkboxes, by their names."""
    found = re.findall(
        r'name="item" value="([^"]*)" aria-label="Select ([^"]*)"', visitor.get("/photos").text
    )
    return {name: value for value, name in found}


def act(visitor, do, *items, **fields):
    return visitor.post("/photos", data={"do": do, "item": items, **fields})


def undo(visitor, answer):
    return visitor.post("/photos", data={"do": "undo", "what": answer.url.params["undo"]}).raise_for_status()


def upload_live(visitor, stem):
    visitor.upload(f"{stem}.JPG", photo("2021:07:14 18:30:00"))
    visitor.upload(f"{stem}.MOV", video("2021:07:14 16:29:59"))


@pytest.mark.parametrize(
    ("name", "apart_s", "size", "is_live"),
    [
        (b"1.MOV", 2, 10**6, True),
        (b"1.mp4", -5 * 3600 - 45 * 60 - 2, 10**6, True),
        (b"1.MOV", 300, 10**6, False),
        (b"1.MOV", 24 * 3600, 10**6, False),
        (b"1.MOV", 0, LIVE_BYTES_MAX + 1, False),
        (b"1.jpg", 0, 10**6, False),
    ],
)
def test_only_a_short_video_of_the_same_moment_in_some_time_zone_belongs_to_a_photo(
    name, apart_s, size, is_live
):
    found = live_videos([Shot(b"1.HEIC", 10**9, 1), Shot(name, 10**9 + apart_s, size)])
    assert found == ({b"1.HEIC": name} if is_live else {})


@pytest.mark.parametrize("original", [b"1.HEIC", b"1.heic"])
def test_a_converted_copy_does_not_take_the_video_of_its_original_along(original):
    shots = [Shot(name, 10**9, 1) for name in (original, b"1.JPG", b"1.MOV")]
    assert live_videos(shots) == {original: b"1.MOV"}


@pytest.mark.slow
def test_pictures_of_programs_and_of_marked_folders_and_vaults_get_no_tile_and_no_year(ann, bob, cluster):
    for folder in ("a/@eaDir/1.jpg", "#recycle", "$Recycle.Bin/S-1", "x.photoslibrary/resources/derivatives",
            "Music/Album", "Scans", "tax.vault", "tax.vault/encrypted/more"):  # fmt: skip
        ann.upload(f"{folder}/hidden.jpg", photo("2001:01:01 10:00:00"))
    for marker in ("Music/.nomedia", "Scans/.noimage", "tax.vault/encrypted/gocryptfs.conf"):
        ann.upload(marker, b"")
    ann.upload("Music/Album/sub/.nomedia/no marker.txt", b"x")
    ann.upload("Music/Album/sub/cover.jpg", photo("2002:01:01 10:00:00"))
    ann.upload("x.photoslibrary/originals/0/original.jpg", photo("2020:01:02 10:00:00"))
    ann.upload("bank.vault/door.jpg", photo("2019:01:01 10:00:00"))
    mount = mount_of(cluster, ann.name)
    os.link(mount / "bank.vault/door.jpg", mount / "#recycle/link.jpg")
    mount.sync()
    indexed(ann)
    assert (list(tiles(ann)), years(ann)) == (["original.jpg", "door.jpg"], ["2020", "2019"])
    ann.share("Music/Album", bob.name)
    bob.enter(f"Album ({ann.name})")
    assert list(tiles(bob)) == ["cover.jpg", "hidden.jpg"], "a guest must not learn of the marker above"
    assert 'name="in"' not in bob.get("/photos/folders").text
    assert bob.post("/photos/folders", data={"out": bob.space}).status_code >= 400
    ann.post("/photos/folders", data={"out": f"{ann.space}/Music/Album"}).raise_for_status()
    assert tiles(bob) == {}
    for folder in ("Music", "Music/Album", "Scans"):
        assert f'name="in" value="{ann.space}/{folder}"' in ann.get("/photos/folders").text
        ann.post("/photos/folders", data={"in": f"{ann.space}/{folder}"}).raise_for_status()
    assert years(ann) == ["2020", "2019", "2002", "2001"]
    assert 'name="in"' not in ann.get("/photos/folders").text


@pytest.mark.slow
def test_the_first_page_and_the_years_pass_over_30000_thumbnails_in_a_row(ann, bob, cluster):
    ann.upload("nas/new.jpg", photo("2021:01:01 10:00:00"))
    ann.upload("nas/old.jpg", photo("2009:01:01 10:00:00"))
    ann.upload("nas/@eaDir/thumb.jpg", photo("2015:01:01 10:00:00"))
    indexed(ann)
    # Through the page, so many files would take minutes. Their dates reach from 2015 back into 2009.
    cluster.sql(
        """with one as (select * from meta.dentries where space = $1 and name = 'thumb.jpg'), named as (
            insert into meta.dentries (space, parent, name, ino, kind, dentry, version)
            select space, parent, (n || '.jpg')::bytea, 1e15 + n, kind, 1e15 + n, version
            from one, generate_series(1, 30000) n
        ) insert into meta.file_facts (space, ino, ending, stamp, changed_s)
        select $1, 1e15 + n, 'jpg', '', 1420000000 - 6000 * n from generate_series(1, 30000) n""",
        int(ann.space),
    )
    ann.share("nas", bob.name)
    for each in (ann, bob.enter(f"nas ({ann.name})")):
        assert (list(tiles(each)), years(each)) == (["new.jpg", "old.jpg"], ["2021", "2009"])
        assert "older-photos" not in each.get("/photos").text
    cluster.sql(
        "delete from meta.dentries where space = $1 and ino between 1e15 and 1e15 + 30000", int(ann.space)
    )
    cluster.sql("delete from meta.file_facts where space = $1 and stamp = ''", int(ann.space))


@pytest.mark.slow
def test_a_live_photo_has_one_tile_and_its_video_goes_along_only_if_the_form_says_so(ann):
    upload_live(ann, "phone/live")
    ann.upload("phone/other.JPG", photo("2021:07:01 10:00:00"))
    ann.upload("phone/other.MOV", video("2018:07:01 10:00:00"))
    ann.upload("elsewhere/live.MOV", video("2021:07:14 16:29:59"))
    indexed(ann)
    shown = tiles(ann)
    assert (list(shown), years(ann)) == (["live.JPG", "live.MOV", "other.JPG", "other.MOV"], ["2021", "2018"])
    assert shown["live.MOV"] == f"{ann.space}/elsewhere/live.MOV"
    both = shown["live.JPG"], shown["other.JPG"]
    packed = zipfile.ZipFile(io.BytesIO(act(ann, "zip", *both, videos="1").content))
    assert packed.namelist() == ["live.JPG", "live.MOV", "other.JPG"]
    deleted = act(ann, "delete-selected", *both, videos="1")
    assert ann.listed("phone") == ["other.MOV"]
    assert "3 items were restored" in undo(ann, deleted).text
    act(ann, "delete-selected", *both)
    assert ann.listed("phone") == ["live.MOV", "other.MOV"]


@pytest.mark.slow
def test_photos_of_several_folders_and_spaces_are_downloaded_deleted_and_moved_together(ann, bob):
    contents = {name: photo(colour=name) for name in ("red", "green", "blue", "gray")}
    ann.upload("a b/1.jpg", contents["red"])
    ann.upload("c/1.jpg", contents["green"])
    ann.do("new-folder", name="to")
    bob.upload("open/2.jpg", contents["blue"])
    bob.upload("read/3.jpg", contents["gray"])
    bob.share("open", ann.name, rw="1")
    bob.share("read", ann.name)
    ann.enter(f"open ({bob.name})").enter(f"read ({bob.name})").enter(ann.name)
    own, shown = [f"{ann.space}/a%20b/1.jpg", f"{ann.space}/c/1.jpg"], tiles(ann)
    three = [*own, shown["2.jpg"]]
    packed = zipfile.ZipFile(io.BytesIO(act(ann, "zip", *three).content))
    assert {name: packed.read(name) for name in packed.namelist()} == {
        "My files/a b/1.jpg": contents["red"],
        "My files/c/1.jpg": contents["green"],
        f"open ({bob.name})/2.jpg": contents["blue"],
    }
    assert "Nothing was deleted" in act(ann, "delete-selected", *three, shown["3.jpg"]).text
    assert "Nothing was done" in act(ann, "delete-selected", f"{ann.space}/c", f"{ann.space}/gone/1.jpg").text
    for bad in ("", ann.space, f"{ann.space}/../1.jpg", f"{bob.space}/read/3.jpg", f"{own[0]} .."):
        assert act(ann, "delete-selected", bad, videos="1").is_client_error
    deleted = act(ann, "delete-selected", *three)
    assert "3 items were moved to the trash" in deleted.text
    assert list(tiles(ann)) == ["3.jpg"]
    assert undo(ann, deleted).url.path == "/photos"
    assert ann.listed("a b") + ann.listed("c") == ["1.jpg", "1.jpg"]
    assert "2.jpg" in tiles(ann)

    def move(items, **fields):
        chooser = act(ann, "choose-selected", *items).url
        return ann.post(f"/choose/{ann.space}/to", params=chooser.params, data={"do": "move", **fields})

    moved = move(own, ask="1")
    assert len(ann.listed("to")) == 2
    assert "One got a number" in moved.text
    undo(ann, moved)
    assert [ann.read(f"{each}/1.jpg").content for each in ("a b", "c")] == [
        contents["red"],
        contents["green"],
    ]
    assert "Move the 3 items to My files?" in move(three, ask="1").text
    assert "undo" not in move(three).url.params
    assert len(ann.listed("to")) == 3
    assert ann.read("to/2.jpg").content == contents["blue"]


def view_the_live_photo(tour, ann):
    page, viewer = tour.page, tour.page.locator(".pswp")
    tour.follow("live.JPG")
    expect(viewer).to_contain_text("July 14, 2021 · My files / phone")
    expect(viewer.locator(".pswp__counter")).to_have_text("2 / 9")
    with page.expect_download() as begun:
        viewer.get_by_role("link", name="Download", exact=True).click()
    assert begun.value.suggested_filename == "live.JPG"
    tour.check("timeline-viewer")
    assert tour.download("Download the video") == ann.read("phone/live.MOV").content
    tour.press("Play the Live Photo")
    tour.says("This browser cannot play this video.")
    tour.press("Play the Live Photo")
    expect(viewer.locator(".pswp__video")).to_have_count(0)
    tour.press("Delete", within=viewer)
    tour.says("“live.JPG” and its video “live.MOV” were moved to the trash.")
    assert ann.listed("phone") == []
    tour.press("Undo", within=viewer)
    tour.says("2 items were restored.")
    ann.do("rename", item="phone", name="renamed")
    tour.press("Delete", within=viewer)
    expect(viewer).to_contain_text("Nothing was done")
    assert ann.listed("renamed") == ["live.JPG", "live.MOV"]
    ann.upload("phone/live.JPG", photo())
    tour.press("Delete", within=viewer)
    expect(viewer).to_contain_text("Only one of the two files")
    tour.press("Close", within=viewer)


@pytest.mark.slow
@pytest.mark.parametrize("size", ["desktop", "phone"])
def test_the_browser_selects_photos_leaves_out_a_folder_and_tells_of_the_video(browser, web_url, ann, size):
    ann.upload("Documents/Taxes/receipt.jpg", photo("2021:08:01 00:10:00", "white"))
    upload_live(ann, "phone/live")
    for day, colour in enumerate(("olive", "navy", "tomato", "plum", "peru", "gold", "gray"), 1):
        ann.upload(f"camera/{day}.jpg", photo(f"2021:07:0{day} 10:00:00", colour))
    indexed(ann)
    tour = Tour(browser, web_url, size, "light", has_touch=size == "phone")
    tour.enter(ann)
    page, shown = tour.page, tour.page.locator(".photos a")
    tour.follow("Photos")
    expect(page.locator(".selected")).to_be_hidden()
    tour.check("timeline")
    shown.first.focus()
    for key in ("ArrowDown", "ArrowRight", "Shift+ArrowRight"):
        page.keyboard.press(key)
    tour.says("2 selected")
    expect(page.get_by_label("Select 6.jpg")).to_be_checked()
    expect(page.get_by_label("with the videos of Live Photos")).to_be_hidden()
    tour.mark("live.JPG")
    expect(page.get_by_label("with the videos of Live Photos")).to_be_visible()
    tour.check("timeline-selection")
    packed = zipfile.ZipFile(io.BytesIO(tour.download("Download selected", "button")))
    assert packed.namelist() == ["phone/live.JPG", "phone/live.MOV", "camera/7.jpg", "camera/6.jpg"]
    tour.press("Delete selected")
    tour.says("4 items were moved to the trash.")
    expect(shown).to_have_count(6)
    expect(page.locator(".selected")).to_be_hidden()
    tour.press("Undo")
    indexed(ann)
    page.goto("/photos")
    view_the_live_photo(tour, ann)
    tour.mark("receipt.jpg")
    tour.press("Leave out a folder")
    tour.check("timeline-folders")
    tour.press("Leave out : My files / Documents")
    assert "receipt.jpg" not in tiles(ann)
    tour.press("Show again : My files / Documents")
    assert "receipt.jpg" in tiles(ann)
    tour.context.close()
    # A restored video has its own tile until it is read again, and this one has no picture.
    assert [each for each in tour.faults if not re.search(r"404.*/thumb/.*/live\.MOV", each)] == []


@pytest.mark.slow
@pytest.mark.parametrize("size", ["desktop", "phone"])
def test_the_browser_shows_matches_in_their_context_and_loads_older_photos(browser, web_url, ann, size):
    for ending in ENDINGS:
        ann.upload(f"lease.{ending}", document(ending, "The <b>chaudière</b> is new. 房东负责锅炉维修"))
    for number in range(PAGE_TILES + 5):
        ann.upload(f"{number}.jpg", photo("2021:07:14 18:30:00"))
    ann.upload("old.jpg", photo("2009:02:01 10:00:00"))
    ann.upload("undated.jpg", photo())
    indexed(ann)
    tour = Tour(browser, web_url, size, "light")
    tour.enter(ann)
    page = tour.page
    for typed, marked in {"chaudiere": "chaudière", "锅炉": "锅炉", "Chaudière": "chaudière"}.items():
        page.get_by_role("searchbox").fill(typed)
        page.keyboard.press("Enter")
        tour.says(f"Search for “{typed}”")
        expect(page.locator(".context")).to_have_count(len(ENDINGS))
        for each in page.locator(".context").all():
            each.scroll_into_view_if_needed()
            expect(each.locator("mark")).to_have_text(marked)
    tour.says("The <b>chaudière</b> is new.")
    tour.check_everywhere("search-in-contents")
    tour.follow("Photos")
    expect(page.locator(".photos a").first).to_have_attribute("data-name", "undated.jpg")
    tour.check("photos")
    tour.follow("undated.jpg")
    expect(page.locator(".pswp__caption")).to_contain_text("undated.jpg")
    expect(page.locator(".pswp__counter")).to_have_count(0)  # the number of all photos is not known yet
    tour.press("Close", within=page.locator(".pswp"))
    page.locator(".photos a").last.scroll_into_view_if_needed()
    expect(page.locator(".photos a")).to_have_count(PAGE_TILES + 7)
    assert page.locator(".photos h2").all_text_contents()[1:] == ["July 2021", "February 2009"]
    tour.mark("0.jpg")
    tour.press("Delete selected")
    expect(page.locator(".photos a")).to_have_count(6)  # the page that has loaded this photo
    tour.follow("Newest photos")
    tour.follow("50.jpg")
    tour.press("Share", within=page.locator(".pswp"))
    tour.says("Share “50.jpg”")
    page.keyboard.press("Escape")
    expect(page.locator(".photos a").first).to_have_attribute("data-name", "50.jpg")
    expect(page.locator(".photos a").first).to_be_in_viewport()
    tour.follow("2009")
    expect(page.locator(".photos a")).to_have_count(1)
    tour.follow("old.jpg")
    tour.press("Delete", within=page.locator(".pswp"))
    expect(page.locator(".photos a")).to_have_count(0)
    assert timeline(ann, "?year=2009") == []
    tour.context.close()
    assert tour.faults == []
