"""Plays the kubelet: makes the calls of CSI at the socket of a driver."""

from urllib.parse import quote

import grpc
import yaml

from cloudverge_csi.protobuf import Message, encode

SHARED = {2: {}, 3: {1: 5}}  # a file system that many nodes write


def call(socket, method, fields):
    """The answer. Raises grpc.RpcError."""
    service = "Identity" if method.startswith(("GetPlugin", "Probe")) else "Node"
    with grpc.insecure_channel(f"unix:{quote(str(socket))}") as channel:
        send = channel.unary_unary(f"/csi.v1.{service}/{method}")
        return Message(send(encode(fields), timeout=120, wait_for_ready=True))


def pairs(values):
    return [{1: key, 2: value} for key, value in values.items()]


class Calls:
    """The calls for the volume of these manifests. ``folder`` is that of the kubelet, as the driver sees it."""

    def __init__(self, socket, manifests, folder):
        secret, volume, _ = yaml.safe_load_all(manifests)
        self.socket, self.staging = socket, folder / "staged"
        self.id = volume["spec"]["csi"]["volumeHandle"]
        self.secrets, self.attributes = secret["stringData"], volume["spec"]["csi"]["volumeAttributes"]

    def stage(self, capability=SHARED):
        access = {5: pairs(self.secrets), 6: pairs(self.attributes)}
        call(self.socket, "NodeStageVolume", {1: self.id, 3: str(self.staging), 4: capability, **access})

    def unstage(self):
        call(self.socket, "NodeUnstageVolume", {1: self.id, 2: str(self.staging)})

    def publish(self, target, *, read_only=False):
        fields = {1: self.id, 3: str(self.staging), 4: str(target), 5: SHARED, 6: read_only}
        call(self.socket, "NodePublishVolume", fields | {7: pairs(self.secrets), 8: pairs(self.attributes)})

    def unpublish(self, target):
        call(self.socket, "NodeUnpublishVolume", {1: self.id, 2: str(target)})

    def stats(self, target):
        return call(self.socket, "NodeGetVolumeStats", {1: self.id, 2: str(target)})

    def problem(self, target):
        """Empty unless the volume is abnormal."""
        condition = self.stats(target).inner(2)
        return condition.text(2) if condition.number(1) else ""

    def health(self, target=""):
        """The status and the message that a kubelet of CSI 1.13 gets; None if the volume is healthy."""
        health = call(self.socket, "NodeGetVolumeHealth", {1: self.id, 2: str(target)}).inner(1)
        assert health.text(1) == self.id
        if not health.has(2):
            return None
        assert health.inner(2).text(2).isalpha()
        return {1: "degraded", 2: "inaccessible"}[health.inner(2).number(1)], health.inner(2).text(3)
