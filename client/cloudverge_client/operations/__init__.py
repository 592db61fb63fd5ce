"""The work of each system call, done with local data.

Reading order:

- filesystem (the interface that the kernel room calls), leasechecks, context, contentport, openfiles, startup, vfs;
- the families of calls: names, nameless, attributes, files (open, read, write, fsync; close is flush and release),
  listing, holes, copyrange, xattrs;
- defragment: rewrites files that consist of very many extents;
- access control lists: acl, aclupdates;
- file locks: locktable, sharedlocks, locking;
- the past: pastfiles, restore, undoplan, undo, trashfolder;
- for files that replace others: inheritance, keeping;
- other devices: recalls, remotechanges, reconciling, mergefacts, conflictcopies, successors;
- for programs that watch files: foreignevents, foreignchanges.
"""
