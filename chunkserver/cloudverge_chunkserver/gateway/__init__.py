"""A gateway: a chunkserver without contents of its own, which keeps sealed chunks in a bucket of S3.

Reading order:

1. ``cipher``, ``objectformat``: what an object contains (pure)
2. ``s3``: requests to the store; ``bucket``: the objects of one cluster, and who may change them
3. ``reading`` (the caches), ``uploading``, ``service`` (the requests), ``server``
4. ``claiming``: the program that ``cv bucket`` runs
"""
