"""Rights and limits: sessions, leases, quotas, sub-trees, tickets, keys, revocations.

Reading order: ``leases``, ``opensession`` and ``sessions``; ``admission`` (may this session change the space now?);
``quotas``, ``newestquotas``, ``historylimit`` with ``historynotices``, ``freespace`` and ``growth``;
``subtree``, ``subtreenumbers`` and ``guestpast`` (sessions
that are confined to one folder); ``keys``, ``ownkeys``, ``tickets``; ``authserver``, ``revocations``; ``roles``;
``idlerows`` and ``idlesessions`` (renewals in memory).
"""
