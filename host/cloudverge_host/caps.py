"""Caps on rows, names, files and changes, which the tests can shrink to a handful.

A cap is a page size or a refusal, never a silent cut (I41). A caller that takes the first 10,000 rows for all rows
passes every test with fewer files. So ``./dev test --tiny-caps`` sets the variable below, and each process that the
tests start then crosses its caps with a few files.

A module reads its caps once, when it is imported: ``TRASH_MAX: Final = cap(10_000, tiny=3)``.
"""

import os
from typing import Final

TINY_CAPS: Final = "CLOUDVERGE_TEST_TINY_CAPS"


def cap(usual: int, *, tiny: int) -> int:
    """``usual``, except in the tests with tiny caps."""
    return tiny if os.environ.get(TINY_CAPS) == "1" else usual
