"""Starts background jobs early. It is built first, so each part gets it through its constructor."""

import asyncio


class Wakeup(asyncio.Event):
    """Set while a job may have new work."""

    is_running = False


class Wakeups:
    """One for each job that others give work to."""

    def __init__(self) -> None:
        self.seal, self.reap, self.purge = Wakeup(), Wakeup(), Wakeup()
        self.thin, self.delete, self.clean = Wakeup(), Wakeup(), Wakeup()
        self.repair, self.copies, self.inventory = Wakeup(), Wakeup(), Wakeup()
        self.all_chunks = asyncio.Event()  # repair must begin a round through all chunks

    def sessions_changed(self) -> None:
        """Some may have ended."""
        self.seal.set()
        self.reap.set()

    def look_at_all_chunks(self) -> None:
        """Any chunk may have too few or too many copies."""
        self.all_chunks.set()
        self.repair.set()

    def copies_changed(self) -> None:
        """A space keeps another number of copies, or chunks have other places."""
        self.copies.set()
        self.look_at_all_chunks()

    def moved(self) -> None:
        """Chunks have gone to a bucket, or come back."""
        self.repair.set()
        self.delete.set()

    def free_space(self) -> bool:
        """Free unused space now; returns whether that takes a while."""
        for each in (self.thin, self.delete, self.clean):
            each.set()
        return self.thin.is_running or self.clean.is_running
