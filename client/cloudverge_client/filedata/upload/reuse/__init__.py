"""Avoids uploads: a Write refers to bytes that the servers have already (``docs/decisions/0053-reuse.md``).

Reading order: plan (which bytes are examined, and which hits are used), cutting, tiles (the cheaper hashes of new
bytes), index (what this device has uploaded), search (looks for written bytes in the index), chunkpins (which chunks a
Write may refer to), reuser (joins all these).
"""
