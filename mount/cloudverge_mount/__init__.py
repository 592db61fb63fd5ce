"""The FUSE layer: one process and one trio loop that give one open space to the kernel.

Reading order: process, kernel. Of the other packages, the mount imports only ``cloudverge_client`` and
``cloudverge_protocol``. The invariants are in mount/README.md.
"""
