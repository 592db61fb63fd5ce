"""The running mount: starts all parts, keeps them running, reports their status and stops them.

Reading order:

- start and end: config, identify, cachefolder, takefolder, openspace, mountprocess, daemon, logs, memory;
- the folders: statefolders, migration, unsent, copiedfolder;
- status: runningmounts, controlsocket, controlclient, statusreport (collects all problems), stalls, pendingwork;
- requests about earlier states: pastrequests;
- events for programs that watch files: inotifyreplay, eventscenes, eventcalls, workingfolders;
- after the user has lost access to the space: revoked, salvage.
"""
