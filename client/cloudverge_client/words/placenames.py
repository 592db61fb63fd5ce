"""Names by which people tell their spaces and shared folders apart. Pure.

These names can change when a share is added. Sync apps need lasting names, and get those from auth instead.
"""

from collections import Counter
from collections.abc import Sequence

from cloudverge_client.account.answers import Grant, Space


def names_of(places: Sequence[Space | Grant], user: str, *, bare_teams: bool = False) -> list[str]:
    """A distinct name for each space or shared folder.

    Names that would be equal are extended by the path and the space, if auth tells these, or else by a number. The name
    of another user's team includes its owner, as in mounts and apps. With ``bare_teams``, the owner is added only if
    two names would be equal.
    """
    forms = [_forms(each, user, bare_teams) for each in places]
    names = [each[0] for each in forms]
    for step in (1, 2, 3):
        counts = Counter(names)
        names = [each[step] if counts[name] > 1 else name for name, each in zip(names, forms, strict=True)]
    return names


def strongest(received: Sequence[Grant]) -> dict[tuple[int, int], Grant]:
    """For each shared file or folder, by (space, root), the share with the highest right; of several, the oldest."""
    ordered = sorted(received, key=lambda each: (each.rw, -each.id))
    return {(each.space, each.root): each for each in ordered}


def _forms(place: Space | Grant, user: str, bare_teams: bool) -> tuple[str, str, str, str]:
    if isinstance(place, Space):
        owned = place.name if place.owner in ("", user) else f"{place.name} ({place.owner})"
        first = place.name if bare_teams and place.kind != "personal" else owned
        return first, owned, owned, f"{owned} {place.id}"
    path = place.path.strip("/")
    last, by = path.rpartition("/")[2] or place.space_name, f" ({place.by})"
    whole = f"{place.space_name}/{path}".strip("/") + by
    return last + by, (path or last) + by, whole, f"{last}{by} {place.id}"
