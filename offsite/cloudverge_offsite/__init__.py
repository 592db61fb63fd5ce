"""Complete, encrypted backups to a folder or to S3, their restore, and the export of plain files.

Reading order:

1. Pure: ``formats`` (what a target contains), ``keeping`` (which backups stay), ``comparing``
2. The target: ``targets`` (a folder or S3), ``encryptedtarget``, ``config``, ``catalog``, ``progress``
3. A dump without PostgreSQL running: ``tables``, ``identities``, ``needs`` (the bytes that it refers to),
   ``namespace``
4. Making backups: ``record``, ``clusterreader``, ``confirming``, ``wrongbackups``, ``backingup``, ``pruning``,
   ``checking``, ``choosing``, ``daily``
5. Getting files back: ``contents``, ``chunkfiles``, ``bucketcontents``, ``filling``, ``restoring``, ``trees``,
   ``exporting``
6. Rights after a restore: ``rights``, ``revocations`` and ``waysin`` (pure), ``handovers`` (pure), ``counters``,
   ``witnesses``, ``reapplying``
7. ``flags``, ``commands`` (``cv offsite``), ``recoverycommands`` (``cv restore-backup``, ``cv export``)
"""
