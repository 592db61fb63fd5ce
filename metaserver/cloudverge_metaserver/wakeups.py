"""The events with which other parts of the metaserver wake background jobs before their next regular pass."""

import asyncio


class Wakeup(asyncio.Event):
    """An event that is set while a job may have new work. ``is_running``: the job is in a pass."""

    is_running = False


class Wakeups:
    """The ``Wakeup`` of each job for which other parts of the metaserver make work."""

    def __init__(self) -> None:
        self.seal, self.reap, self.purge = Wakeup(), Wakeup(), Wakeup()
        self.thin, self.delete, self.clean = Wakeup(), Wakeup(), Wakeup()
        self.repair, self.copies, self.inventory = Wakeup(), Wakeup(), Wakeup()
        self.all_chunks = asyncio.Event()  # repair must begin a round through all chunks

    def sessions_changed(self) -> None:
        """Sessions may have ended, and left open chunks or orphans."""
        self.seal.set()
        self.reap.set()

    def look_at_all_chunks(self) -> None:
        """Any chunk may have too few or too many copies."""
        self.all_chunks.set()
        self.repair.set()

    def copies_changed(self) -> None:
        """A space's number of copies has changed, or the set of usable copies of some chunks has."""
        self.copies.set()
        self.look_at_all_chunks()

    def moved(self) -> None:
        """Chunks have gone to a bucket, or come back."""
        self.repair.set()
        self.delete.set()

    def free_space(self) -> bool:
        """Wake the jobs that free disk space.

        Returns whether thinning or cleaning is at work, which can take a while.
        """
        for each in (self.thin, self.delete, self.clean):
            each.set()
        return self.thin.is_running or self.clean.is_running
