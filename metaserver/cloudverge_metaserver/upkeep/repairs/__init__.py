"""Keeps R good copies of each chunk, on the right servers.

Reading order:

- ``repairplan`` (decides, pure), ``repair`` (acts), ``openchunks``, ``repairwaits`` (``cv repairs``);
- ``spreading``, ``damagereports``, ``movedcopies``;
- chunks without a whole copy: ``salvageplan``, ``salvage``; the files that they affect: ``filehealth``, ``lostfiles``;
- an operator's changes: ``serverremoval``, ``copycount``.
"""
