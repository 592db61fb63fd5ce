"""The running mount: starts all parts, keeps them running, reports their status and stops them.

Reading order:

- start and end: config, identify, takefolder, servedspace, mountprocess, daemon, logs;
- team spaces and shared folders: the sub-package shares;
- the pictures in file managers: the sub-package thumbnails;
- vaults, which end before their mount: openvaults;
- shares and links of items that return from the trash: returnedshares;
- the folders: statefolders, migration;
- status: runningmounts, controlsocket, controlclient, statusreport (collects all problems), notifications;
- events for programs that watch files: inotifyreplay, eventscenes, eventcalls, workingfolders.
"""
