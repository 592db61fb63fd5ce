"""The audit log, made from the oplog.

Reading order: ``lines`` (converts operations to log lines with hashes, pure); ``recorder`` (the job that writes the
log); ``pastpaths`` (finds the path of a file at a given time); ``reader`` (returns pages of the log, and finds files by
their old paths); ``folderindex`` (the lines below a folder, for guests); ``recent`` (the files changed last); ``runs``
and ``vaultchanges`` (shorten the log for the web page); ``successors`` (the files that have the names of deleted ones).
"""
