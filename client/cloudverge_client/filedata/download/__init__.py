"""Read bytes: cached, or fetched from the fastest good replica, and always verified.

Reading order:

- readahead, reader, replicas, linespeed, aheadgate;
- the caches: memorycache, diskcache, writequeue, diskformat, segments, growingblocks, blockparts, evicting;
- a mount of one granted folder: rangetickets, subtreereader, subtreecache.
"""
