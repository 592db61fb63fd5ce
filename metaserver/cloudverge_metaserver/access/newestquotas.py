"""Gives all sessions of a space the quotas of its newest ticket.

The metaserver learns quotas from tickets. After a change, some devices have tickets with the old values for a minute.
If each session stored its own values, a mount could accept bytes under one quota and commit them under the other.
"""

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from cachetools import FIFOCache
from msgspec.structs import replace

from cloudverge_auth.tokens import IDENTITY_LIFE_S, LEEWAY_S, Identity
from cloudverge_metaserver.access.admission import Terms, terms_of

SPACES_MAX: Final = 10_000


class _Newest(NamedTuple):
    """The quotas (``terms``) of the newest tickets of a space, which all expire at ``exp``.

    ``exp`` is a whole second, so tickets from just before and after a change can have the same ``exp``. ``terms`` is in
    the order in which they were first seen, and the last counts.
    """

    exp: int
    terms: list[Terms]
    heard_s: float


class NewestQuotas:
    """Remembers the quotas of the newest ticket of each space.

    They are forgotten once all older tickets have expired. Otherwise a ticket with a wrong date, far in the future,
    would block all later changes of the quotas.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._newest: FIFOCache[tuple[int, int], _Newest] = FIFOCache(SPACES_MAX)  # by space and owner

    def applied_to(self, identity: Identity) -> Identity:
        """This identity, with the quotas of the newest ticket that was used for its space."""
        key, terms, now_s = (identity.space, identity.owner), terms_of(identity), self._clock()
        newest = self._newest.get(key)
        if newest is None or identity.exp > newest.exp or now_s > newest.heard_s + IDENTITY_LIFE_S + LEEWAY_S:
            self._newest[key] = _Newest(identity.exp, [terms], now_s)
            return identity
        if identity.exp == newest.exp and terms not in newest.terms:
            newest.terms.append(terms)
        if terms == newest.terms[-1]:
            return identity
        quota_bytes, quota_inodes, _, owner_bytes, owner_inodes = newest.terms[-1]
        return replace(
            identity,
            quota_bytes=quota_bytes,
            quota_inodes=quota_inodes,
            owner_quota_bytes=owner_bytes,
            owner_quota_inodes=owner_inodes,
        )
