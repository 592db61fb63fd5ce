"""Says that the history nears or exceeds its limit under a quota (``historylimit``), and how to free it. Pure."""

import math

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.historylimit import HistoryUse
from cloudverge_protocol.fulldisk import HISTORY_FULL
from cloudverge_protocol.translation import N_


def quota_notice(use: HistoryUse, viewer: Identity) -> str:
    """The warning about a history that nears its limit under a quota."""
    if not use.is_large or use.is_full or not viewer.sees_past:
        return ""
    sizes = {"size": _mib(use.size_bytes), "limit": _mib(use.limit_bytes)}
    if use.is_shared:
        return N_(
            "the history of this owner's spaces (trash, versions and snapshots) holds %(size)s MiB. Above "
            "%(limit)s MiB, they refuse new contents. To free space, that owner can run cv trash --empty or "
            "cv purge PATH in them",
            **sizes,
        )
    return N_(
        "the history of this space (trash, versions and snapshots) holds %(size)s MiB. Above %(limit)s MiB, "
        "it refuses new contents. To free space, an owner can run cv trash --empty or cv purge PATH",
        **sizes,
    )


def quota_problem(use: HistoryUse, viewer: Identity) -> str:
    """The message about a history above its limit. Guests are not told its size, and readers nothing."""
    if not use.is_full or not viewer.may_write:
        return ""
    if not viewer.sees_past:
        return HISTORY_FULL
    sizes = {"size": _mib(use.size_bytes), "limit": _mib(use.limit_bytes)}
    if use.is_shared:
        return N_(
            "new contents are refused, because the history of this owner's spaces (trash, versions and snapshots) "
            "holds %(size)s MiB, and the quota allows %(limit)s MiB. That owner can run cv trash --empty or "
            "cv purge PATH in them. Otherwise ask an administrator for a larger quota",
            **sizes,
        )
    return N_(
        "new contents are refused, because the history of this space (trash, versions and snapshots) holds "
        "%(size)s MiB, and the quota allows %(limit)s MiB. An owner can run cv trash --empty or cv purge PATH. "
        "Otherwise ask an administrator for a larger quota",
        **sizes,
    )


def _mib(size_bytes: int) -> int:
    return math.ceil(size_bytes / (1 << 20))
