"""Removes earlier states of files: when they are old, and when an owner purges them. Nothing else does (I33).

Reading order:

- by age: ``thinning``, ``shortlived``;
- at an owner's request: ``purgereach`` (finds what goes), ``purgewait`` (checks it), ``purgesnapshots`` (what named
  snapshots keep), ``purging`` (removes it), ``purgehidden`` (short-lived states);
- when space is short: ``measuring`` (for the limit under a quota), ``sizenotices`` (asks people to choose).
"""
