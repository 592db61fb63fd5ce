"""Removes earlier states of files: when they are old, when an owner purges them, and when a disk or a quota is full.

Reading order:

- by age: ``thinning``;
- at an owner's request: ``purgereach`` (finds what goes), ``purgewait`` (checks it), ``purging`` (removes it);
- for a full disk: ``roomplan`` and ``stepcheck`` (decide, pure), ``exclusive``, ``freeable``, ``roomsteps``,
  ``makingroom``;
- for a full quota: ``quotashare``.
"""
