"""Joins the photos of several spaces and shared folders into one page of the timeline. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from cloudverge_client.account.answers import Indexed, ListedFile
from cloudverge_web.devices import Place

Position = tuple[int, int]  # a date in seconds, and an inode


class Photo(NamedTuple):
    """A photo or a video. ``video``: that of a Live Photo."""

    position: Position
    place: Place
    file: ListedFile
    video: ListedFile | None = None


def merged(answers: Iterable[tuple[int, Place, Indexed]], limit: int) -> tuple[list[Photo], Position | None]:
    """The newest photos, and the position below which the next page begins. Each answer comes with its space.

    The page ends where the first answer ends, because the next photos of that place are not known yet. Photos of
    two spaces can have the same position, and then stay on one page.
    """
    photos, ends = dict[tuple[int, int], Photo](), list[Position]()
    for space, place, answer in answers:
        ends += [answer.rest] if answer.rest else []
        for file in answer.files:
            position = int(answer.times[file.ino]), file.ino
            photos.setdefault((space, file.ino), Photo(position, place, file, answer.videos.get(file.ino)))
    ordered = sorted(photos.values(), key=lambda each: each.position, reverse=True)
    if len(ordered) > limit:
        ends.append(ordered[limit - 1].position)
    end = max(ends, default=None)
    return [each for each in ordered if end is None or each.position >= end], end
