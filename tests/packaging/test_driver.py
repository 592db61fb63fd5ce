"""The package of the driver for Kubernetes, under a real systemd. The test plays the kubelet."""

from contextlib import closing
from pathlib import Path

import grpc
import pytest

from tests.csi.kubelet import Calls
from tests.packaging.machine import Machine

pytestmark = pytest.mark.timeout(2400)

KUBELET = Path("/srv/$HOME%n")
MOUNT_PID = "pgrep -x cvmount"


@pytest.fixture
def machine(tmp_path, debian, debs):
    with closing(Machine(tmp_path / "node", debian, debs, "10.0.0.1")) as made:
        made.boot()
        yield made


def test_mounts_outlive_the_unit_of_the_driver_and_unsent_changes_a_reboot(machine, monkeypatch):
    machine.apt("install /debs/*.deb")
    assert machine.attempt("/usr/lib/cloudverge/bin/python -c 'import grpc'").returncode
    machine.apt("install /debs/kubernetes/*.deb")
    manifests = machine.run("""cv up --chunkservers 2 --no-web >&2
        echo a password for the tests | cv signup --cluster /var/lib/cloudverge --user ann --password-stdin \
            --invite-file /var/lib/cloudverge/secrets/admin-invitation >&2
        cv volume create data --size 1G""")
    (machine.root / KUBELET.relative_to("/")).mkdir()
    monkeypatch.chdir(machine.root)  # the whole path is too long for a socket
    volume, pod = (
        Calls("var/lib/kubelet/plugins_registry/csi.cloudverge.sock", manifests, KUBELET),
        KUBELET / "pod",
    )
    volume.stage()
    volume.publish(pod)
    pid = machine.run(MOUNT_PID)
    assert "/cloudverge-volume-data-" in machine.run(f"cat /proc/{pid}/cgroup")
    machine.run("systemctl kill --signal=KILL cloudverge-csi")
    machine.apt("install --reinstall /debs/cloudverge-client_*.deb /debs/kubernetes/*.deb")
    assert (volume.problem(pod), machine.run(MOUNT_PID)) == ("", pid)

    machine.run(f"echo sent >'{pod}/file'; cv sync; cv down --force; systemctl disable cloudverge")
    machine.run(f"echo unsent >'{pod}/file'")
    machine.reboot()
    volume.unpublish(pod)
    with pytest.raises(grpc.RpcError, match="unsent changes stay in"):
        volume.unstage()
    machine.run("cv up")
    volume.unstage()
    machine.apt("purge cloudverge-csi")
    assert machine.run("cvmount --space data /mnt/data >&2; cat /mnt/data/file") == "unsent"
