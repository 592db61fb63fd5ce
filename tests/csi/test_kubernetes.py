"""Pods of a real Kubernetes with two nodes use a volume. A start costs much, so one test takes all steps."""

import contextlib
import json
import os
import re
import secrets
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import yaml

from tests.csi.nodes import IMAGE, KUBERNETES, ControlPlane, Node
from tests.fixtures.cluster import PROGRAMS, Mount, program
from tests.fixtures.needs import needs
from tests.fixtures.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(
        not (KUBERNETES / "kubelet").exists(), reason="needs Kubernetes: see tests/programs.py"
    ),
    *map(needs, ("containerd", "runc", "busybox")),
    pytest.mark.timeout(900),
]
GUIDE = Path(__file__).parents[2] / "docs/guides/kubernetes.md"
DRIVER_OBJECT, EXAMPLE = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)
# It holds one file open all the time, and ends at the first error.
COUNTING = "exec 3>>/data/count; i=0; while :; do i=$((i+1)); echo $i >&3; sync /data/count; sleep 0.2; done"


class Site:
    def __init__(self, cluster, plane, nodes):
        self.cluster, self.plane, self.nodes = cluster, plane, nodes
        sign_up = ("--password-stdin", "--invite-file", cluster.home / "secrets/admin-invitation")
        self.cv("signup", *sign_up, input=secrets.token_hex(16))
        plane.apply(DRIVER_OBJECT)
        self.create("--size", "30M")
        self.outside, cache = cluster.new_path("m"), cluster.new_path("cache")
        done = cluster.try_mount("ann", cache, self.outside, "--space", "uploads")
        assert done.returncode == 0, done.stderr
        cluster.adopt(Mount(self.outside, cache, "ann"))

    def cv(self, *words, **options):
        account = ("--cluster", self.cluster.home, "--user", "ann")
        return program("cv", *words, *account, enter=self.cluster.enter, **options)

    def create(self, *options):
        self.manifests = self.cv("volume", "create", "uploads", *options)
        self.plane.apply(self.manifests)

    def start(self, name, node, script=None):
        """The pod of the guide, with a volume of its own inside ours."""
        pod = yaml.safe_load(EXAMPLE)
        spec, (container,) = pod["spec"], pod["spec"]["containers"]
        pod["metadata"]["name"] = name
        spec |= {"nodeName": node, "hostNetwork": True, "terminationGracePeriodSeconds": 1}
        spec["volumes"].append({"name": "private", "emptyDir": {}})
        container["volumeMounts"].append({"name": "private", "mountPath": "/data/private"})
        container |= {
            "image": IMAGE,
            "imagePullPolicy": "Never",
            "terminationMessagePolicy": "FallbackToLogsOnError",
        }
        container |= {"command": ["sh", "-ec", script]} if script else {}
        self.plane.apply(json.dumps(pod))

    def run(self, name, node, script=None):
        self.start(name, node, script)
        self.plane.wait_for(name, "Succeeded")

    def wait_for_event(self, pod, reason, words):
        wait_until(lambda: words in self.plane.events(pod, reason), 90, f"{pod} has the event {words!r}", 0.5)

    def count(self):
        file = self.outside / "count"
        numbers = file.read_text().split() if file.exists() else []
        assert numbers == [str(each + 1) for each in range(len(numbers))]
        return len(numbers)

    def wait_for_counting(self):
        before = self.count()
        wait_until(lambda: self.count() > before + 3, what="the pod goes on writing", every_s=0.5)


@pytest.fixture
def site(make_cluster):
    name = f"cv-kubernetes-{secrets.token_hex(3)}"
    network = ("nsenter", f"--net=/run/netns/{name}")
    with ExitStack() as stack:
        subprocess.run(["ip", "netns", "add", name], check=True)
        stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=True)
        for words in ("link set lo up", "address add 10.0.0.1/32 dev lo"):
            subprocess.run(["ip", "-n", name, *words.split()], check=True)
        cluster = make_cluster(2, 1, tls=True, options=["--no-web"])
        cluster.enter = cluster.enter_servers = network
        plane = stack.enter_context(closing(ControlPlane(cluster.folder / "plane", network)))
        nodes = {
            each: stack.enter_context(closing(Node(cluster.folder / each, network)))
            for each in ("one", "two")
        }
        cluster.up()
        plane.boot()
        for node in nodes.values():
            node.boot(plane.kubeconfig)
        yield Site(cluster, plane, nodes)


def a_pod_keeps_writing_while_the_driver_is_killed(site):
    site.start("writer", "one", COUNTING)
    site.plane.wait_for("writer", "Running")
    site.wait_for_counting()
    site.nodes["one"].kill("cloudverge-csi")
    site.wait_for_counting()
    site.nodes["one"].start_driver()
    site.run("example", "one")
    assert (site.outside / "greeting").read_text() == "hello\n"


def a_second_node_reads_and_writes_and_keeps_its_inner_volume(site):
    script = (
        "cp /data/greeting /data/copy; until [ -e /data/go ]; do sleep 0.2; done; echo x >/data/private/file"
    )
    site.start("reader", "two", f"{script}; [ $(head -n 3 /data/count | tail -n 1) = 3 ]")
    wait_until((site.outside / "copy").exists, 120, "the second node has written")
    (site.outside / "go").write_text("")
    site.plane.wait_for("reader", "Succeeded")
    assert (site.outside / "copy").read_text() == "hello\n"
    assert os.listdir(site.outside / "private") == []
    site.wait_for_counting()
    site.plane.kubectl("delete", "pod", "writer")


def a_full_quota_is_an_event(site):
    fill = "dd if=/dev/urandom of=/data/large bs=64k count=1000 2>/data/private/said || :"
    site.start("filler", "two", f"{fill}; grep -i quota /data/private/said; sleep 1000")
    site.wait_for_event("filler", "VolumeConditionAbnormal", "the quota is used up")
    site.run("cleaner", "two", "rm /data/large")
    site.plane.wait_for("filler", "Running")
    site.plane.kubectl("delete", "pod", "filler")


def a_pod_is_deleted_while_the_servers_are_away_and_loses_nothing(site):
    node = site.nodes["one"]
    site.start("late", "one", "trap 'seq 100000 >&3; exit' TERM; exec 3>/data/last; sleep 1000 & wait")
    site.plane.wait_for("late", "Running")
    wait_until(
        lambda: any(each["open_handles"] for each in node.mounts()), what="the pod has opened its file"
    )
    node.run(PROGRAMS / "cv", "sync")
    site.cluster.down()
    site.plane.kubectl("delete", "pod", "late", "--grace-period=30")
    wait_until(lambda: "unsent changes stay" in node.log("kubelet"), 120, "unstaging fails")
    site.cluster.up()
    wait_until(lambda: not node.mounts(), 120, "the volume is unstaged", 1)
    expected = [str(each + 1) for each in range(100000)]
    wait_until(
        lambda: (site.outside / "last").read_text().split() == expected, what="the last write is there"
    )


def a_revoked_token_is_an_event_and_a_new_one_helps(site):
    site.start("running", "one", "sleep 1000")
    site.plane.wait_for("running", "Running")
    (grant,) = json.loads(site.cv("grants", "--json"))
    site.cv("revoke", grant["id"])
    site.wait_for_event("running", "VolumeConditionAbnormal", "revoked")
    for node in site.nodes:
        site.start(f"new-{node}", node, "grep hello /data/greeting")
    for node in site.nodes:
        site.wait_for_event(f"new-{node}", "FailedMount", "revoked")
    token = next(yaml.safe_load_all(site.manifests))["stringData"]["token"]
    # Unlike ``glob``, ``os.walk`` skips a folder that containerd deletes meanwhile.
    for folder, _, names in os.walk(site.cluster.folder):
        for log in (Path(folder, name) for name in names if name.endswith(".log")):
            with contextlib.suppress(FileNotFoundError):
                assert token.encode() not in log.read_bytes(), log
    site.create("--reuse")
    for node in site.nodes:
        site.plane.wait_for(f"new-{node}", "Succeeded")
    site.wait_for_event("running", "VolumeConditionAbnormal", "replace the pod")


def test_pods_on_two_nodes_use_a_volume_and_lose_nothing(site):
    a_pod_keeps_writing_while_the_driver_is_killed(site)
    a_second_node_reads_and_writes_and_keeps_its_inner_volume(site)
    a_full_quota_is_an_event(site)
    a_pod_is_deleted_while_the_servers_are_away_and_loses_nothing(site)
    a_revoked_token_is_an_event_and_a_new_one_helps(site)
