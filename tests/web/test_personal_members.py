"""A member of a personal space has all of a user's files, so the page asks first, and lists that member."""

import pytest
from playwright.sync_api import expect

from tests.web.tour import Tour


def test_both_lists_of_shares_have_a_member_of_a_personal_space(ann, bob):
    members = f"/teams/{ann.space}"
    assert f'href="{members}"' not in ann.get("/teams").text
    ann.post(members, data={"do": "add", "user": bob.name, "role": "reader"})  # as after the question
    assert f'href="{members}"' in ann.get("/teams").text
    given = ann.get("/shared/by-me").text
    assert (f"<div>{bob.name}</div><small>may read it" in given, "all your files" in given) == (True, True)
    assert f'id="member-{ann.space}"' in bob.get("/shared/with-me").text
    assert 'id="members"' not in bob.get("/shared/by-me").text
    ann.post(members, data={"do": "remove", "user": bob.name})
    assert "You share nothing" in ann.get("/shared/by-me").text


@pytest.mark.slow
def test_the_page_asks_before_it_gives_somebody_all_files(browser, web_url, ann, bob):
    tour = Tour(browser, web_url, "desktop", "light")
    with tour.context:
        tour.enter(ann)
        tour.page.goto(f"/teams/{ann.space}")
        tour.page.get_by_label("User name").fill(bob.name)
        tour.page.get_by_label("User name").press("Enter")
        expect(
            tour.page.get_by_text(f"{bob.name} may then read, change and delete all your files")
        ).to_be_visible()
        assert "You share nothing" in ann.get("/shared/by-me").text
        tour.page.get_by_role("button", name="Give all my files").click()
        expect(tour.page.get_by_text("The member is added.")).to_be_visible()
        tour.page.goto("/shared/by-me")
        expect(tour.page.locator("#members")).to_contain_text(bob.name)
