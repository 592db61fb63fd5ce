"""Background jobs: repair, deletion, and clean-up after sessions, spaces and revoked rights.

Reading order: ``jobs`` (runs the others; seals abandoned chunks); ``repairplan`` (decides, pure), ``repair`` (acts),
``openchunks``, ``repairwaits`` (``cv repairs``), ``salvageplan``, ``salvage`` and ``lostfiles`` (lost blocks),
``spreading``, ``damagereports``, ``inventory``, ``movedcopies``, ``comparing``; ``deadchunks``, ``lostchunks``,
``cleaning``, ``allextents``, ``backups``;
``thinning``, ``purging`` with ``purgereach``;
``roomplan`` and ``stepcheck`` (decide, pure), ``exclusive``, ``freeable``, ``roomsteps``, ``makingroom`` (full disks);
``quotashare``; ``orphans``, ``holdnotices``, ``deletedspaces``, ``oplogpruning``, ``revokedtickets``;
``serverremoval``, ``copycount``; ``filehealth`` (``cv doctor``), ``consistency`` and ``fullread`` (``cv fsck``).

Buckets: ``bucketplan`` (decides, pure), ``bucketcalls``, ``moving``, ``returning``, ``bucketjob`` (runs these two),
``bucketmarks``, ``bucketlisting``, ``bucketchanges`` (``cv bucket``).
"""
