"""Backups of a cluster's metadata, and their restore.

Reading order: ``folders`` (backups on disk); ``room`` and ``make``; ``daily`` (when the supervisor makes one);
``dumps``; ``olderserver``; ``restore``; ``upgrade`` (to a newer PostgreSQL); ``holds`` (what keeps the disk space of
deleted files in use); ``samebucket`` and ``inmount`` (warnings about the place of backups); ``commands`` (``cv
backup``, ``cv backups``, ``cv restore-backup``, ``cv new-history``, ``cv upgrade-database``).
"""
