"""Passes HTTP and frame requests to their handlers.

Reading order: ``frameport`` (requests of mounts), and ``forwarding`` (to the home of a space); ``routes`` (the HTTP
application and its token check), and ``toleader`` (to the leading metaserver); one module for each kind of caller:
``publicroutes``, ``peopleroutes``, ``serverroutes``, ``metaserverroutes``, ``operatorroutes`` with ``bucketroutes``;
``usageroutes``, ``itemroutes``, ``trashroutes``, ``retentionroutes``, ``purgeroutes``, ``searchroutes``;
``bodies`` and ``copybodies`` (their JSON); ``cluster`` (the objects that they share).
"""
