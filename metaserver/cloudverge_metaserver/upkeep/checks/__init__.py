"""Looks for missing, differing and contradictory data before a reader meets it.

Reading order: ``inventory``, ``comparing``; for ``cv fsck``, ``consistency`` and ``fullread``.
"""
