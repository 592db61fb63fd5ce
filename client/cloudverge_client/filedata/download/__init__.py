"""Read bytes: cached, or fetched from the fastest good replica, and always verified.

Reading order:

- readahead, reader, access, rangetickets, replicas, localchunks, linespeed, aheadgate;
- the caches: memorycache, diskcache, writequeue, diskformat, segments, growingblocks, blockparts, evicting, filereads;
- what they leave out: longreads, uncommitted, idlecache.
"""
