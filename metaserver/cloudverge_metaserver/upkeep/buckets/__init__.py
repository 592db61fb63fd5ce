"""Moves sealed chunks to S3 buckets, and back.

Reading order: ``bucketplan`` (decides, pure), ``bucketcalls``, ``moving``, ``returning``, ``bucketjob`` (runs these
two), ``bucketmarks``, ``bucketlisting``, ``bucketchanges`` (``cv bucket``).
"""
