"""Commits a batch of a mount's changes in one transaction.

Reading order: ``batch`` (the transaction); ``apply`` (applies the entries in order, pure); ``workingset`` (the rows in
memory, with undo) with ``knownkeys``; ``load`` and ``write`` (rows from and to the database); ``history`` (which rows
stay when they are replaced), ``snapshots`` (moments with a name); ``manyextents`` (writes to very fragmented files);
``removedregions`` (deletes and truncates them); ``recentrows`` (keeps rows in memory between two batches, which saves
round trips); ``preserving``, ``turns`` and ``emptied`` (keep the state that an operation replaces, even if no moment
has it); ``items`` (the identity of files, pure) with ``itemrows`` and ``restored``; ``proposals`` (a write that arrives
together with its bytes).
"""
