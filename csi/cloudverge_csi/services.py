"""The calls of the kubelet: its registration of plugins, and the services Identity and Node of CSI 1.

The numbers are those of the fields in the two specifications. Requests contain tokens, so none is ever logged.
"""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.metadata import version
from pathlib import Path
from typing import Final

import grpc
import structlog

from cloudverge_cli.commands.manifests import DRIVER
from cloudverge_csi.health import Health
from cloudverge_csi.protobuf import Fields, Message, encode
from cloudverge_csi.volumes import Access, Volume
from cloudverge_mount.kernel.mounttable import resolve
from cloudverge_protocol.errors import CloudVergeError, Code, Refused

Call = Callable[[Message], Fields]

# STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, VOLUME_CONDITION (until CSI 1.12), GET_VOLUME_HEALTH (since 1.13).
# A kubelet ignores the numbers that it does not know.
CAPABILITIES: Final = (1, 2, 4, 7)
DEGRADED: Final = 1
INACCESSIBLE: Final = 2
HEALTH_MESSAGE_BYTES_MAX: Final = 1024  # Kubernetes refuses a pod's whole status if a message is longer
ATTRIBUTES: Final = ("server", "ca")
READER_MODES: Final = (2, 3)  # SINGLE_NODE_READER_ONLY, MULTI_NODE_READER_ONLY
UNIT_BYTES: Final = 1
# All other errors are UNAVAILABLE. After that one, the kubelet assumes that a mount may exist, and later unstages it.
STATUS_CODES: Final = {
    Code.INVALID: grpc.StatusCode.INVALID_ARGUMENT,
    Code.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    Code.EXISTS: grpc.StatusCode.ALREADY_EXISTS,
    Code.NOT_SUPPORTED: grpc.StatusCode.FAILED_PRECONDITION,
    Code.BUSY: grpc.StatusCode.ABORTED,
}

_log = structlog.get_logger()


class Node:
    """The calls about volumes. ``root`` has their folders."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._locks: dict[str, threading.Lock] = {}

    @contextmanager
    def _alone(self, request: Message) -> Iterator[Volume]:
        """A restarted kubelet repeats calls that still run. Pods often start together, so this waits a little."""
        volume_id = _volume_id(request)
        lock = self._locks.setdefault(volume_id, threading.Lock())
        if not lock.acquire(timeout=2):
            raise Refused(Code.BUSY, "another call for this volume is still running")
        try:
            yield Volume(self._root, volume_id)
        finally:
            lock.release()

    def stage(self, request: Message) -> Fields:
        """NodeStageVolume."""
        staging = _path(request.text(3))
        _check_capability(request.inner(4))
        _warn_of_ignored(_volume_id(request), request.inner(4), request.mapping(6))
        with self._alone(request) as volume:
            volume.stage(staging, _access(request.mapping(6), request.mapping(5)))
        return {}

    def unstage(self, request: Message) -> Fields:
        """NodeUnstageVolume."""
        with self._alone(request) as volume:
            volume.unstage(_path(request.text(2)))
        return {}

    def publish(self, request: Message) -> Fields:
        """NodePublishVolume."""
        target, capability = _path(request.text(4)), request.inner(5)
        _check_capability(capability)
        if not request.text(3):
            raise Refused(Code.NOT_SUPPORTED, "the volume must be staged first")
        access = _access(request.mapping(8), request.mapping(7))
        read_only = bool(request.number(6)) or capability.inner(3).number(1) in READER_MODES
        with self._alone(request) as volume:
            volume.publish(_path(request.text(3)), target, access, read_only=read_only)
        return {}

    def unpublish(self, request: Message) -> Fields:
        """NodeUnpublishVolume."""
        with self._alone(request) as volume:
            volume.unpublish(_path(request.text(2)))
        return {}

    def stats(self, request: Message) -> Fields:
        """NodeGetVolumeStats."""
        volume_id, path = _volume_id(request), request.text(2)
        if path and not path.startswith("/"):  # the conformance tests of CSI expect this code
            raise Refused(Code.NOT_FOUND, f"the volume is not mounted at {path!r}")
        problem, used, quota, _ = self._health(volume_id, _path(path))
        usage = {1: max(0, quota - used), 2: quota, 3: used, 4: UNIT_BYTES}
        return {1: [usage], 2: {1: bool(problem), 2: problem or "all is well"}}

    def health(self, request: Message) -> Fields:
        """NodeGetVolumeHealth. Both paths are optional, and the kubelet also asks after a failed mount."""
        volume_id, text = _volume_id(request), request.text(2) or request.text(3)
        try:
            health = self._health(volume_id, _path(text) if text else None)
        except Refused as error:
            if error.code != Code.NOT_FOUND:
                raise
            # After an error, the kubelet would keep the last state.
            health = Health(error.message, is_usable=False)
        status, reason = (DEGRADED, "MountDegraded") if health.is_usable else (INACCESSIBLE, "MountUnusable")
        entry: Fields = {1: status, 2: reason, 3: _shortened(health.problem)}
        return {1: {1: volume_id, 2: [entry] if health.problem else []}}

    def _health(self, volume_id: str, path: Path | None) -> Health:
        health = Volume(self._root, volume_id).health(path)
        if health.problem:  # without the feature gate CSIVolumeHealth, the kubelet tells nobody
            _log.warning(health.problem, volume=volume_id)
        return health


def _shortened(message: str) -> str:
    encoded = message.encode(errors="backslashreplace")
    if len(encoded) <= HEALTH_MESSAGE_BYTES_MAX:
        return message
    return encoded[: HEALTH_MESSAGE_BYTES_MAX - 3].decode(errors="ignore") + "..."


def _volume_id(request: Message) -> str:
    if not request.text(1):
        raise Refused(Code.INVALID, "the id of the volume is missing")
    return request.text(1)


def _path(text: str) -> Path:
    if not text.startswith("/"):
        raise Refused(Code.INVALID, f"an absolute path is expected, not {text!r}")
    return resolve(Path(text))


def _check_capability(capability: Message) -> None:
    if capability.has(1):
        raise Refused(Code.NOT_SUPPORTED, "a CloudVerge volume is no block device: use volumeMode Filesystem")
    if not capability.has(2):
        raise Refused(Code.INVALID, "the capability of the volume is missing")
    if capability.inner(2).has(2):
        raise Refused(Code.NOT_SUPPORTED, "a CloudVerge volume takes no mountOptions")


def _warn_of_ignored(volume_id: str, capability: Message, attributes: dict[str, str]) -> None:
    """A refusal would stop the pods of PersistentVolumes that work today."""
    if fs_type := capability.inner(2).text(1):
        _log.warning(
            "fsType is ignored: remove it from the PersistentVolume", volume=volume_id, fs_type=fs_type
        )
    # Kubernetes adds attributes of its own, such as csi.storage.k8s.io/pod.name.
    if unknown := sorted(name for name in attributes if name not in ATTRIBUTES and "/" not in name):
        _log.warning(
            "unknown volumeAttributes are ignored: a CloudVerge volume has only server and ca",
            volume=volume_id,
            attributes=unknown,
        )


def _access(attributes: dict[str, str], secrets: dict[str, str]) -> Access:
    access = Access(attributes.get("server", ""), attributes.get("ca", ""), secrets.get("token", "").strip())
    if not (access.server and access.server.isprintable() and access.token):
        raise Refused(
            Code.INVALID,
            "the PersistentVolume needs the attribute server, and secrets for staging and publishing with the key "
            "token: cv volume create prints such a one",
        )
    return access


def _registered(status: Message) -> Fields:
    if not status.number(1):
        _log.error("the kubelet has refused the driver", reason=status.text(2))
    return {}


def _handler(name: str, call: Call) -> grpc.RpcMethodHandler[bytes, bytes]:
    def answer(request: bytes, context: grpc.ServicerContext) -> bytes:
        try:
            return encode(call(Message(request)))
        except CloudVergeError as error:
            code, message = STATUS_CODES.get(error.code, grpc.StatusCode.UNAVAILABLE), error.message
        except ValueError as error:
            code, message = grpc.StatusCode.INVALID_ARGUMENT, str(error)
        except OSError as error:
            code, message = grpc.StatusCode.UNAVAILABLE, str(error)
        _log.warning("a call has failed", call=name, reason=message)
        context.abort(code, message)

    return grpc.unary_unary_rpc_method_handler(answer)


def handlers(root: Path, endpoint: Path) -> list[grpc.GenericRpcHandler]:
    """All services, for the one socket at ``endpoint``."""
    node = Node(root)
    services: dict[str, dict[str, Call]] = {
        "pluginregistration.Registration": {
            "GetInfo": lambda _: {1: "CSIPlugin", 2: DRIVER, 3: str(endpoint), 4: ["1.0.0"]},
            "NotifyRegistrationStatus": _registered,
        },
        "csi.v1.Identity": {
            "GetPluginInfo": lambda _: {1: DRIVER, 2: version("cloudverge")},
            "GetPluginCapabilities": lambda _: {},
            "Probe": lambda _: {1: {1: True}},
        },
        "csi.v1.Node": {
            "NodeGetInfo": lambda _: {1: socket.gethostname()},
            "NodeGetCapabilities": lambda _: {1: [{1: {1: each}} for each in CAPABILITIES]},
            "NodeStageVolume": node.stage,
            "NodeUnstageVolume": node.unstage,
            "NodePublishVolume": node.publish,
            "NodeUnpublishVolume": node.unpublish,
            "NodeGetVolumeStats": node.stats,
            "NodeGetVolumeHealth": node.health,
        },
    }
    return [
        grpc.method_handlers_generic_handler(
            service, {name: _handler(name, call) for name, call in calls.items()}
        )
        for service, calls in services.items()
    ]
