"""Which user or team a typed name means."""

import pytest

from cloudverge_client.account.answers import Space
from cloudverge_client.account.receivers import Receiver, receiver_of, text_for_team, texts_for_users
from cloudverge_protocol.errors import Refused

NAMES = ("Firm", "Müller, Sons", "Twin", "twin ", "1", "team:Firm")
TEAMS = [Space(number, name, kind="team") for number, name in enumerate(NAMES, 1)]


def test_each_suggestion_means_exactly_its_user_or_team():
    for team in TEAMS:
        assert receiver_of(text_for_team(team, TEAMS), TEAMS) == Receiver(team.name, team.id)
    users = ["bob", "firm", "1"]
    assert [receiver_of(each, TEAMS) for each in texts_for_users(users, TEAMS)] == list(map(Receiver, users))


def test_a_bare_name_finds_a_team_but_no_personal_space():
    assert receiver_of(" muller, sons", TEAMS) == Receiver("Müller, Sons", 2, may_mean_user=True)
    assert receiver_of("Bob", [Space(9, "bob", kind="personal")]) == Receiver("bob")


@pytest.mark.parametrize(
    ("text", "said"), [("twin", "team:3"), ("team:x", "no team"), ("", "neither"), ("a,b", "list")]
)
def test_an_unclear_name_is_refused(text, said):
    with pytest.raises(Refused, match=said):
        receiver_of(text, TEAMS)
