"""Which user or team a typed name means."""

import pytest

from cloudverge_client.account.answers import Person, Space
from cloudverge_client.account.receivers import (
    Receiver,
    give_to_named,
    receiver_of,
    refuse_ambiguous,
    text_for_team,
    texts_for_users,
)
from cloudverge_protocol.errors import Code, Refused

NAMES = ("Firm", "Müller, Sons", "Twin", "twin ", "1", "team:Firm")
TEAMS = [Space(number, name, kind="team") for number, name in enumerate(NAMES, 1)]


def test_each_suggestion_means_exactly_its_user_or_team():
    for team in TEAMS:
        assert receiver_of(text_for_team(team, TEAMS), TEAMS) == Receiver(team.name, team.id)
    users = ["bob", "firm", "1"]
    assert [receiver_of(each, TEAMS) for each in texts_for_users([*map(Person, users)], TEAMS)] == list(
        map(Receiver, users)
    )


def test_a_bare_name_finds_a_team_but_no_personal_space():
    assert receiver_of(" muller, sons", TEAMS) == Receiver("Müller, Sons", 2, may_mean_user=True)
    assert receiver_of("Bob", [Space(9, "bob", kind="personal")]) == Receiver("bob")


@pytest.mark.parametrize(
    ("text", "said"), [("twin", "team:3"), ("team:x", "no team"), ("", "neither"), ("a,b", "list")]
)
def test_an_unclear_name_is_refused(text, said):
    with pytest.raises(Refused, match=said):
        receiver_of(text, TEAMS)


async def meant_by(text):
    names = {"bob": "Bob Miller", "eve": "Twin", "a": "Al", "b": "Al", "c": "Cy", "d": "bob@example.org"}

    async def give(receiver):
        if not receiver.team and receiver.name not in (*names, "twin"):
            raise Refused(Code.NOT_FOUND, "invite them")

    return str((await give_to_named(text, TEAMS, give, [Person(*each) for each in names.items()]))[1])


@pytest.mark.trio
async def test_a_user_name_wins_over_teams_and_display_names():
    found = [await meant_by(each) for each in ("Twin", "firm", "bob miller ", "Cy")]
    assert found == ["twin", "the team Firm", "bob", "c"]


@pytest.mark.parametrize(("text", "said"), [("Al", "a or b"), ("bob@example.org", "their user name")])
@pytest.mark.trio
async def test_an_address_or_the_display_name_of_two_users_is_refused(text, said):
    with pytest.raises(Refused, match=said):
        await meant_by(text)


@pytest.mark.parametrize(("text", "meant"), [("Sales", "team:Sales"), ("Maria", "user:bob")])
def test_a_typed_name_that_a_stranger_could_have_is_refused(text, meant):
    spaces, known = [Space(3, "Sales", kind="team")], [Person("bob", "Maria"), Person("eve", "Eve")]
    with pytest.raises(Refused, match=meant):
        refuse_ambiguous(text, spaces, known)
    for clear in (meant, "bob", "Eve"):
        refuse_ambiguous(clear, spaces, known)
