"""Stores file contents: checks tickets and checksums, keeps chunks on disk, forwards appends to the next server.

Reading order:

1. ``sidecar`` of the protocol, ``recovery``: the file format, and what it proves (pure)
2. ``disk``, ``posixdisk``, ``memdisk``, ``descriptors``: the interface to a disk; ``redo``: small syncs
3. ``chunks``, ``appendrules``, ``blockchecks``, ``digesting``, ``capacity``: a chunk in memory, and the rules (pure)
4. ``store``: the chunks of one server; ``groupcommit``; ``damage``: known damaged blocks; ``fences``
5. ``rights``, ``service``, ``durablewaits``: tickets and requests; ``connections``, ``forwarding``: the next server
6. ``replicas``, ``fetching``: requests of the metaserver: seal, verify, delete, copy; ``cleaning``
7. ``settings``, ``datafolder``, ``registration``, ``clock``, ``scrub``, ``app``, ``server``, ``__main__``: the process
8. the package ``gateway``: a chunkserver that keeps chunks in a bucket
"""
