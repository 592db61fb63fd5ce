"""Leases: which mount may change and read a space while several of them use it. They are kept in memory.

``folderleases`` decides, ``spaceleases`` has the state of one space, ``requests`` answers the mounts, ``fencing``
ends those that do not answer, and ``meter`` counts. For file locks, ``spacelocks`` has the state, and ``filelocks``
answers. ``homes`` decides which of several metaservers has the leases of a space.
"""
