"""The reading of file contents: bytes come from a cache or from the fastest good replica, and are always verified.

Reading order:
- readahead, reader, access, rangetickets, replicas, localchunks, linespeed, aheadgate;
- the caches: memorycache, diskcache, writequeue, diskformat, segments, growingblocks, blockparts, evicting, filereads;
- the rules for bytes that the disk cache does not keep: longreads, uncommitted, idlecache.
"""
