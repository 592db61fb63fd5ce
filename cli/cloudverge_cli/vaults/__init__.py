"""Vaults: folders in a mount that gocryptfs encrypts on this device. The command is ``commands.vault``.

All cryptography is that of gocryptfs. This package adds a recovery key, and lets only one device write at a time,
because two writers damage a file of gocryptfs. Decision 0055 has the reasons.

Reading order: gocryptfs (the program), keys (the two configurations), lock (the right to write), hiddenfiles (conflict
copies), stalefiles (what a reader cannot read), keeper (the process that stays with an open vault).
"""
