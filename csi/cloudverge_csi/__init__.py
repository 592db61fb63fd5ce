"""A CSI driver for the nodes of Kubernetes: ``cloudverge-csi``.

Reading order:

1. Pure: ``protobuf`` (the encoding of messages), ``health`` (what the status of a mount means for its pods)
2. ``programs`` (runs cvmount, cvumount and mount), ``othertokens`` (asks auth), ``volumes`` (stages and publishes)
3. ``services`` (the calls of the kubelet), ``__main__``
"""
