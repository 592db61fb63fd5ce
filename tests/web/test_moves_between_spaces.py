"""A move into a team, on the page and with a sync app."""

from contextlib import suppress

import httpx
import pytest

from tests.web.apps import App
from tests.web.browsing import contents
from tests.web.tour import Tour

pytestmark = pytest.mark.slow


@pytest.fixture
def firm(ann):
    """The name of Ann's team, in the sidebar and in apps."""
    ann.post("/teams", data={"do": "create", "name": "Firm"})
    return "Firm"


def test_the_page_names_what_stays_behind_and_asks(browser, web_url, ann, bob, firm):
    for text in (b"first", b"second"):
        ann.upload("Office/<b>plan.txt", text)
    ann.upload("Office 2/other.txt", b"1")
    for folder in ("Office", "Office 2"):
        ann.share(folder, bob.name)
    link = f"{ann.link('Office/<b>plan.txt')}/file"
    tour = Tour(browser, web_url, "desktop", "light")
    with tour.context:
        tour.enter(ann)
        tour.act("Office", "Move or copy")
        tour.follow(firm)
        tour.press("Move here")
        assert tour.page.locator("main li").all_inner_texts() == [
            f"Office: {bob.name}",
            "Office/<b>plan.txt: everybody with the link",
            "Office/<b>plan.txt: 1 earlier version",
        ]
        tour.check_everywhere("move-question")
        assert httpx.get(link, timeout=60).text == "second"
        tour.press("Move")
        tour.says("Moved.")
    assert tour.faults == []
    assert ann.get("/shared/by-me").text.count('id="given-') == 1
    assert bob.get("/shared/with-me").text.count('id="received-') == 1
    assert ann.enter(firm).read("Office/<b>plan.txt").text == "second"


def test_a_guest_is_asked_too_and_learns_of_no_other_share(ann, bob):
    ann.upload("Office/plan.txt", b"1")
    ann.share("Office", bob.name, rw="1")
    ann.link("Office/plan.txt")
    own = bob.space
    chooser = bob.enter(f"Office ({ann.name})").do("choose", "plan.txt")
    asked = bob.post(f"/choose/{own}", params=chooser.url.params, data={"do": "move", "ask": "1"}).text
    assert "If others have shared these files" in asked
    assert "These shares" not in asked


def test_a_sync_app_moves_a_file_and_a_folder_into_a_team(ann, firm, tmp_path):
    files = {"part2.bin": bytes(3_000_000), "Office/deep/a.txt": b"a"}
    for path, data in files.items():
        ann.upload(path, data)
    with App(ann) as app:
        app.synchronize(tmp_path)
        for name in ("part2.bin", "Office"):
            (tmp_path / name).rename(tmp_path / firm / name)
        for _ in range(2):
            app.synchronize(tmp_path)
            assert contents(tmp_path) == {f"{firm}/{path}": data for path, data in files.items()}
    assert (ann.listed(), set(ann.trash())) == ([], {"/part2.bin", "/Office"})
    assert ann.enter(firm).listed() == ["Office", "part2.bin"]
    assert {path: ann.read(path).content for path in files} == files


def test_changes_on_both_sides_outlast_the_move_of_their_folder(ann, firm, tmp_path):
    ann.upload("Office/a.txt", b"old")
    with App(ann) as app:
        app.synchronize(tmp_path)
        ((tmp_path / "Office").rename(tmp_path / firm / "Office") / "a.txt").write_text("edited here")
        ann.upload("Office/b.txt", b"added there")
        with suppress(AssertionError):  # the copies have new tags, so the upload can be refused once
            app.synchronize(tmp_path)
        app.synchronize(tmp_path)
    assert {b"edited here", b"added there"} <= set(contents(tmp_path).values())


def test_a_move_that_is_refused_changes_neither_space(cluster, ann, bob, firm):
    owned = "select s.id from auth.spaces s join auth.users u on u.id = s.owner_id where u.name = $1"
    cluster.sql(
        f"update auth.spaces set quota_bytes = 100000 where name = 'Firm' and id in ({owned})", ann.name
    )
    ann.upload("Office/a.txt", b"own")
    ann.upload("Office/large", bytes(3_000_000))
    bob.upload("Docs/b.txt", b"1")
    bob.share("Docs", ann.name)
    with App(ann) as app:

        def move(path, to, **headers):
            return app.request(
                "MOVE", path, headers={"destination": str(app.base_url.join(to)), **headers}
            ).status_code

        app.put(f"/{firm}/a.txt", content=b"theirs")
        assert move("/Office/a.txt", f"{firm}/a.txt") == 412
        assert move("/Office/a.txt", f"{firm}/b.txt", **{"if-match": '"old"'}) == 412
        assert (
            move("/Office", f"Docs ({bob.name})/Office") == move(f"/Docs ({bob.name})/b.txt", "b.txt") == 403
        )
        assert move("/Office", f"{firm}/Office") == 507
        assert (app.names(f"/{firm}"), app.get(f"/{firm}/a.txt").text) == (["a.txt"], "theirs")
    assert (ann.listed(), ann.listed("Office")) == (["Office"], ["a.txt", "large"])
