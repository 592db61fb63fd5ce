"""This mount's own changes: stored, ordered, sent to the metaserver, and replayed after a crash.

Reading order:

- on disk: records, segments, retention, supersessions;
- accepting an operation: order (the heart of this package), unsavedattributes, quota, entries, filewrites, accept,
  subscribers;
- sending: outbox, leasecover, fulldisk, uploadmarks, sender, earlycommit, refused, recoveryfolder;
- after a crash: replay, rebuild, recovery;
- after changes by others: reconcile, merging, amend, conflictlist.
"""
