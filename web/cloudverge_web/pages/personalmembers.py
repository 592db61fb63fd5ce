"""The members of personal spaces. Such a member has all of a user's files, so the lists of shares must show that."""

from collections.abc import Sequence

from cloudverge_client.account.answers import Member, Space
from cloudverge_client.account.serverapi import People


def is_own_personal(space: Space) -> bool:
    """Only its user can own a personal space."""
    return space.kind == "personal" and space.role == "owner"


async def own_members(people: People, spaces: Sequence[Space]) -> list[tuple[Space, Member]]:
    """The other users and the groups in the user's own personal space. ``spaces``: all of the user."""
    return [
        (space, member)
        for space in filter(is_own_personal, spaces)
        for member in await people.members_and_groups(space.id)
        if member.role != "owner"
    ]
