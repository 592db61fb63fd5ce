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
    if transfer:
        yield _received(name, plan, transfer)
        if transfer.shares or transfer.links:
            yield Paragraph(
                f"Ask {transfer.to} to review what is shared, under Shared by me, and to end what is not needed. "
                f"{name} can still use any link whose address they know."
            )
    else:
        yield Paragraph(
            f"The personal space (number {plan.space}) of {name} is deleted, with all its files and their history."
        )
    yield Paragraph(" ".join([f"{name} is signed out of all devices and apps.", *_losses(name, plan)]))
    if plan.links:
        more = [f"and {plan.more_links} more"] if plan.more_links else []
        yield Paragraph("These links and tokens stop working:", [*map(_link, plan.links), *more])
    if transfer and any(each.kind == "link" or each.label == UPLOADS for each in plan.links):
        yield Paragraph(f"To keep the links in a space, first make {transfer.to} an editor there.")
    for each in plan.handovers:
        yield Paragraph(f"The team {each.name} will count for the quota of {each.to}.")
    yield Paragraph(
        f"The account can be restored for {plan.days} days, but what is handed over stays with {transfer.to}."
        if transfer
        else f"This can be undone for {plan.days} days. Then the files are removed for good."
    )


def _losses(name: str, plan: Deletion) -> Iterator[str]:
    """Leaves out the teams and links that other paragraphs name."""
    if spaces := plan.teams - len(plan.transfer.teams if plan.transfer else ()):
        yield f"{name} loses access to {count_in_words(spaces, 'other space')}, where all files stay."
    if plan.guests and not plan.transfer:
        yield f"{count_in_words(plan.guests, 'other member loses', 'other members lose')} the personal space."
    if plan.received:
        yield f"Access to {count_in_words(plan.received, 'item')} that others shared with {name} ends."
    if shares := plan.given - len(plan.links) - plan.more_links:
        yield f"{count_in_words(shares, 'share with others stops', 'shares with others stop')} working."
    if plan.invitations:
        yield f"{count_in_words(plan.invitations, 'open invitation ends', 'open invitations end')}."


def _received(name: str, plan: Deletion, transfer: Transfer) -> Paragraph:
    points = [f'all files of {name} with their history, as the team space "{transfer.name}"']
    points += [
        f"the team {each.name}, as an owner" for each in plan.handovers if each.space in transfer.teams
    ]
    counts = {"share": transfer.shares, "link": transfer.links}
    if kept := [count_in_words(count, noun) for noun, count in counts.items() if count]:
        points.append(f"{' and '.join(kept)}, which will go on working")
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
    items = count_in_words(inodes, "file or folder", "files and folders")
    used = size_in_words(size) if 0 < to.quota_bytes <= size else items
    return (
        f"{quota}, and {used} would count for it. No file is lost, but nothing can be added to the spaces of "
        f"{to.user} until you raise the quota."
    )
