"""Where bytes are stored: chunkservers, placement, allocation, durability, sealing.

Reading order: ``durability`` (counts receipts, pure) and ``rows`` (chunks in the database); ``idleservers``,
``servers`` and ``connections`` (the chunkservers); ``placement`` (selects servers for a chunk, pure); ``allocate`` and
``rangetickets`` (requests of mounts); ``repin`` (lets a session reuse bytes that it has uploaded); ``sealplan``
(decides the final length, pure) and ``seal``; ``digests`` (compares copies); ``counts`` (for operators); ``shortage``
(whether the disks lack free space, pure); ``partial`` (chunks with lost blocks); ``objects`` and ``buckets`` (chunks in
buckets).
"""
