"""Leases: which mount may change and read a space while several mounts use it. Leases are held in memory.

Reading order: ``folderleases`` (the rules of leases and recalls); ``spaceleases`` (the state of one space, with its
time limits); ``requests`` (answers the mounts); ``fencing`` with ``patience`` (ends sessions that keep others waiting);
``meter`` (metrics). For file locks, ``spacelocks`` has the state, and ``filelocks`` answers the mounts. ``homes``
decides which of several metaservers has the leases of a space.
"""
