"""Read bytes: cached, or fetched from the fastest good replica, and always verified.

Reading order:

- readahead, reader, access, rangetickets, replicas, linespeed, aheadgate;
- the caches: memorycache, diskcache, writequeue, diskformat, segments, growingblocks, blockparts, evicting;
- what they leave out: longreads, idlecache.
"""
