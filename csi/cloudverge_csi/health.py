"""What the status of a mount means for the pods that use it. Pure."""

from typing import Any, Final, NamedTuple

from cloudverge_cli.commands.verdict import ALMOST_FULL
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.fulldisk import HISTORY_FULL


class Health(NamedTuple):
    """``problem`` is empty if there is none. ``is_usable``: pods can still read the volume."""

    problem: str
    used_bytes: int = 0
    quota_bytes: int = 0
    is_usable: bool = True


DEAD: Final = Health(
    "the mount of this volume has ended: replace the pod. Unsent changes are kept on the node",
    is_usable=False,
)


def health_of(status: dict[str, Any]) -> Health:
    """The use of the volume, and its most important problem."""
    used, quota = status.get("used_bytes", 0), status.get("quota_bytes", 0)
    problems = list(status["degraded"])
    if status.get("is_history_full"):
        problems.insert(0, HISTORY_FULL)
    if quota and used >= quota * ALMOST_FULL:
        problems.insert(
            0,
            f"the quota is used up ({size_in_words(used)} of {size_in_words(quota)}): delete files, or ask an "
            "administrator for a larger quota",
        )
    if status.get("right_ended"):
        problems.insert(0, with_advice(status["right_ended"]))
    return Health(next(iter(problems), ""), used, quota, is_usable=not status.get("right_ended"))


def with_advice(message: str) -> str:
    """The servers do not say why they refuse a token."""
    advice = "if it was revoked, cv volume create NAME --reuse makes a new one"
    return f"{message}; {advice}" if "valid token" in message else message
