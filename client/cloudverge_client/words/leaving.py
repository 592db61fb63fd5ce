"""The warning before a user is deleted, for ``cv admin user delete`` and the page. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cloudverge_client.account.answers import AnySpace, Deletion, EndingLink, Transfer, UserAccount
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_client.words.reach import UPLOADS
from cloudverge_client.words.units import quota_in_words
from cloudverge_protocol.plurals import count_in_words


class Paragraph(NamedTuple):
    """Sentences, and the list that they introduce."""

    text: str
    points: Sequence[str] = ()


def consequences(name: str, plan: Deletion) -> Iterator[Paragraph]:
    """What the deletion hands over, and what it ends."""
    transfer = plan.transfer
    which = "that are not handed over" if transfer else f"made by {name} or in that space"
    counts = {
        "other members of that space": 0 if transfer else plan.guests,
        "memberships in other spaces, whose files stay": plan.teams,
        f"grants, tokens and links {which}": plan.given,
        f"grants to {name}": plan.received,
        "open invitations": plan.invitations,
    }
    taken = [f"{what}: {count}" for what, count in counts.items() if count]
    if transfer:
        yield _received(name, plan, transfer)
    else:
        taken.insert(0, f"the personal space (number {plan.space}) with all its files and their history")
    ending = ", and takes away:" if taken else "."
    yield Paragraph(f"Deleting {name} signs out all devices and apps of this user{ending}", taken)
    if plan.links:
        more = [f"and {plan.more_links} more"] if plan.more_links else []
        yield Paragraph("These links and tokens stop working:", [*map(_link, plan.links), *more])
    if transfer and any(each.kind == "link" or each.label == UPLOADS for each in plan.links):
        yield Paragraph(f"To keep the links in a space, first make {transfer.to} an editor there.")
    for each in plan.handovers:
        yield Paragraph(f"{each.name} (space {each.space}) will count for the quota of {each.to}.")
    yield Paragraph(
        f"The account can be restored for {plan.days} days, but what is handed over stays with {transfer.to}."
        if transfer
        else f"This can be undone for {plan.days} days. Then the files are removed for good."
    )


def _received(name: str, plan: Deletion, transfer: Transfer) -> Paragraph:
    points = [f'all files of {name} with their history, as the team space "{transfer.name}"']
    points += [
        f"the team {each.name}, as an owner" for each in plan.handovers if each.space in transfer.teams
    ]
    if transfer.grants:
        points.append(f"shares and links, which go on working: {len(transfer.grants)}")
    return Paragraph(f"{transfer.to} receives:", points)


def _link(link: EndingLink) -> str:
    place = f"{link.path or '/'} in {link.space_name}"
    if link.kind == "link":
        return f"the link to {place}"
    return f"the {UPLOADS} to {place}" if link.label == UPLOADS else f"the token {link.label} for {place}"


def quota_warning(plan: Deletion, accounts: Sequence[UserAccount], spaces: Sequence[AnySpace]) -> str:
    """A sentence if the files may not fit into the quota of their receiver."""
    to = next((each for each in accounts if plan.transfer and each.user == plan.transfer.to), None)
    if to is None or not (to.quota_bytes or to.quota_inodes):
        return ""
    coming = {plan.space, *(each.space for each in plan.handovers if each.to == to.user)}
    counted = [each for each in spaces if each.owner == to.user or each.id in coming]
    quota = f"The quota of {to.user} is {quota_in_words(to.quota_bytes, to.quota_inodes)}"
    if any(each.used_bytes is None for each in counted):
        return f"{quota}. It is not known whether the files fit, because the metaserver does not answer."
    size = sum(each.used_bytes or 0 for each in counted)
    inodes = sum(each.used_inodes or 0 for each in counted)
    if not (0 < to.quota_bytes <= size or 0 < to.quota_inodes <= inodes):
        return ""
    used = size_in_words(size) if 0 < to.quota_bytes <= size else count_in_words(inodes, "file")
    return (
        f"{quota}, and {used} would count for it. No file is lost, but nothing can be added to the spaces of "
        f"{to.user} until you raise the quota."
    )
