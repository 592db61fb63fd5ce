"""A space that was closed and opened again while a request of the web server still had a file of the old one open."""

import os

import pytest

pytestmark = pytest.mark.trio


async def test_a_file_that_is_closed_late_leaves_the_journal_of_the_next_session_alone(mounts, root) -> None:
    old = await mounts.start()
    fh, _ = await old.tmpfile(1, 0o644, os.O_RDWR, root)
    await mounts.settle()
    await old.aclose()
    new = await mounts.start()
    await new.mkdir(1, b"saved", 0o755, root)
    await old.release(fh)
    await mounts.again()
    assert b"saved" in await mounts.names(1)
