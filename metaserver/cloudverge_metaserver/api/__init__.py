"""Passes HTTP and frame requests to their handlers.

Reading order: ``frameport`` (requests of mounts); ``routes`` (the HTTP application and its token check), with one
module for each kind of caller: ``publicroutes``, ``peopleroutes``, ``serverroutes``, ``operatorroutes`` with
``bucketroutes``; ``bodies`` and ``copybodies`` (their JSON); ``cluster`` (the objects that they share).
"""
