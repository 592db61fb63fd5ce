"""Limits that are so small that a few files reach them."""

import pytest

from cloudverge_client.journal import outbox, rebuild, recovery, sender
from cloudverge_client.metadata import manyrows, stalerows
from cloudverge_client.otherdevices import remotechanges

TINY = (
    (outbox, "ITEMS_MAX", 4),
    (rebuild, "SLICE", 2),
    (manyrows, "LOAD_MAX", 2),
    (recovery, "FOREIGN_MAX", 6),
    (sender, "BATCH_ENTRIES", 3),
    (stalerows, "PART_ROWS", 3),
    (remotechanges, "GAP_ROWS_MAX", 8),
    (remotechanges, "ROWS_MAX", 4),
    (remotechanges, "NAMES_MAX", 2),
)


@pytest.fixture(scope="module")
def tiny_limits():
    with pytest.MonkeyPatch.context() as patch:
        for module, name, value in TINY:
            patch.setattr(module, name, value)
        yield
