"""``cv up`` starts a server early, so that it loads its modules while the servers that it needs are starting."""

import os
from typing import Final

HOLD: Final = "CLOUDVERGE_HOLD"


def wait_if_held() -> None:
    """If the variable HOLD is set, wait for one byte on stdin. Exit if stdin ends, because the supervisor is gone."""
    if os.environ.pop(HOLD, "") and not os.read(0, 1):
        raise SystemExit(1)
