"""Names stored bytes again instead of uploading them (``docs/decisions/0053-reuse.md``).

Reading order: plan (which bytes are examined, and which hits are used), cutting, tiles (the cheaper hashes of new
bytes), index (what this device has uploaded), search (looks for a window there), chunkpins (what may be named), reuser
(joins them).
"""
