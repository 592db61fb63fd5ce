"""Shares: the team spaces and shared folders of the user, as further mounts of the process (docs/decisions/0026).

``~/cloud/Shared/NAME`` is a link to the mountpoint ``~/cloud.shared/NAME``.

Reading order:

- what there is: sharelist, grantnames, sharefolders, siblingfolder;
- what the kernel sees: linkfolder, idlefiles, moves;
- one share, and all of them: share, sharememory, allshares.
"""
