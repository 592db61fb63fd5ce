"""Postpones the inotify event for a file that another device has written, until its upload has ended. Pure.

Programs usually cannot open the file earlier. And a watcher would hear of one save twice: the upload mark changes the
size, and the bytes then change the mtime.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from cloudverge_client.otherdevices.foreignevents import Event, Kind
from cloudverge_protocol.inodes import Inode, Upload

POSTPONED_MAX: Final = 20_000  # with more postponed events, further ones are reported at once


class PostponedWrites:
    """The postponed events. Each has the name of its file, because the end of an upload reports only the inode."""

    def __init__(self) -> None:
        self._events: dict[int, Event] = {}
        self._due: set[int] = set()

    @property
    def is_due(self) -> bool:
        """Whether the upload of a file may have ended."""
        return bool(self._due)

    def note(self, inodes: Iterable[int]) -> None:
        """These inodes have changed."""
        self._due.update(self._events.keys() & inodes)

    def take_due(self) -> set[int]:
        """The files whose upload may have ended. Give their present inodes to ``sift``."""
        due, self._due = self._due, set()
        return due

    def clear(self) -> None:
        """Drop all postponed events."""
        self._events.clear()
        self._due.clear()

    def sift(self, events: list[Event], due: Mapping[int, Inode | None]) -> list[Event]:
        """The events to tell now: without writes of incomplete files, and with those of the completed ones."""
        for event in events:
            if event.to is not None and (earlier := self._events.get(event.inode.ino)):
                self._events[event.inode.ino] = earlier._replace(place=event.to)
        written, completed = {event.inode.ino for event in events if event.kind == Kind.WRITTEN}, []
        for ino in due.keys() & self._events.keys() - written:
            if (inode := due[ino]) is None:
                del self._events[ino]
            elif not inode.upload:
                completed.append(self._events[ino]._replace(inode=inode))
        return [each for each in (*events, *completed) if each.kind != Kind.WRITTEN or self._passes(each)]

    def _passes(self, event: Event) -> bool:
        inode = event.inode
        earlier = self._events.pop(inode.ino, None)
        if not inode.upload or len(self._events) >= POSTPONED_MAX:
            return True
        self._events[inode.ino] = event
        # A log file that is written all the time may never lose its upload mark, so report each further append.
        return (
            earlier is not None and earlier.inode.size != inode.size and Upload.unpack(inode.upload).is_usable
        )
