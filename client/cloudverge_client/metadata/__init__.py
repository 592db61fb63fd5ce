"""The local copy of names and attributes, in memory and SQLite. The metaserver supplies missing rows.

Reading order: changes, database, stalerows, databasewriter, cache, workingset, treerows, loader, manyrows,
prefetch, momentnames, unlisted, virtualfolders, placeholders, folderpages, knownpaths.
"""
