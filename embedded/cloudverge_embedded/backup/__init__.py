"""Backups of a cluster's metadata, and their restore.

Reading order: ``folders`` (backups on disk); ``make``; ``daily`` (when the supervisor makes one); ``dumps``;
``restore``; ``upgrade`` (to a newer PostgreSQL);
``commands`` (``cv backup``, ``cv backups``, ``cv restore-backup``, ``cv new-history``, ``cv upgrade-database``).
"""
