"""The objects that give Kubernetes a volume, as YAML. Pure.

Each value is written as a JSON string, which YAML reads as the same text: ``no`` and ``007`` are valid names.
"""

import json
import re
from dataclasses import asdict, dataclass, field
from string import Template
from typing import Final

from cloudverge_protocol.errors import Code, Refused

DRIVER: Final = "csi.cloudverge"
_LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_OBJECTS: Final = Template("""\
apiVersion: v1
kind: Secret
metadata: {name: $volume, namespace: $namespace}
stringData:
  token: $token
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume}
spec:
  capacity: {storage: $size_bytes}
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: ""
  claimRef: {name: $name, namespace: $namespace}
  csi:
    driver: $driver
    volumeHandle: $volume
    volumeAttributes:
      server: $server
      ca: $ca
    nodeStageSecretRef: {name: $volume, namespace: $namespace}
    nodePublishSecretRef: {name: $volume, namespace: $namespace}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $name, namespace: $namespace}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: $volume
  resources:
    requests: {storage: $size_bytes}
""")


@dataclass(frozen=True)
class Claim:
    """``volume`` names the PersistentVolume and the Secret. ``ca`` is in PEM, or empty."""

    name: str
    namespace: str
    volume: str
    size_bytes: int
    server: str
    ca: str
    token: str = field(repr=False)

    def manifests(self) -> str:
        """The Secret, the PersistentVolume and the claim."""
        values = asdict(self) | {"driver": DRIVER}
        return _OBJECTS.substitute({key: json.dumps(str(value)) for key, value in values.items()})


def check_name(text: str) -> None:
    """Raise Refused unless Kubernetes takes this as the name of a claim and of a namespace."""
    if not _LABEL.fullmatch(text):
        raise Refused(
            Code.INVALID,
            f"{text!r} is no name for Kubernetes: use up to 63 of a-z, 0-9 and -, with no - at either end",
        )
