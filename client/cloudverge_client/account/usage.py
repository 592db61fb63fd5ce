"""Who uses the disk space, for administrators. auth knows the owners of the spaces, and the metaserver their sizes."""

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from cloudverge_client.account.answers import AnySpace, UserAccount
from cloudverge_client.account.serverapi import People
from cloudverge_protocol.errors import CloudVergeError


async def measured_spaces(people: People) -> list[AnySpace]:
    """All spaces. Their use is None while the metaserver does not answer: accounts must be manageable then, too."""
    spaces = await people.all_spaces()
    if not spaces:
        return []
    try:
        used = {each.space: (each.used_bytes, each.used_inodes) for each in (await people.usage()).spaces}
    except CloudVergeError:
        return spaces
    return [
        replace(each, used_bytes=size, used_inodes=inodes)
        for each in spaces
        for size, inodes in [used.get(each.id, (0, 0))]
    ]


def with_usage(accounts: Sequence[UserAccount], spaces: Sequence[AnySpace]) -> list[UserAccount]:
    """The accounts, each with the used bytes and inodes of the spaces that count for its quota."""
    sizes, inodes = Counter[str](), Counter[str]()
    for space in spaces:
        if space.used_bytes is not None:
            sizes[space.owner] += space.used_bytes
            inodes[space.owner] += space.used_inodes or 0
    return [
        replace(each, used_bytes=sizes.get(each.user), used_inodes=inodes.get(each.user)) for each in accounts
    ]
