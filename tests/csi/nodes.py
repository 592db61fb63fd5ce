"""A real Kubernetes on one machine. All of it listens in one network namespace, which has only a loopback device.

Each node has mount and pid namespaces of its own, with containerd, a kubelet and the driver. There is no scheduler and
no network of pods, so a pod names its node and uses the node's network.
"""

import contextlib
import hashlib
import io
import json
import os
import secrets
import shutil
import subprocess
import tarfile
from pathlib import Path

from tests.fixtures.cluster import PROGRAMS, kill_process
from tests.fixtures.waiting import wait_until

KUBERNETES = Path(os.environ.get("CLOUDVERGE_TEST_KUBERNETES", "/opt/kubernetes/bin"))
IMAGE = "localhost/busybox:test"
WITHIN_S = 120
# The kubelet would change these settings of the kernel. It sees files with its values instead, and cannot write others.
SETTINGS = {
    "vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000,
}  # fmt: skip
BOOT = """
mount --bind -o ro /proc/sys /proc/sys
for folder in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs $folder; done
for each; do echo ${each#*=} >/run/value; mount --bind /run/value /proc/sys/${each%=*}; rm /run/value; done
mount --make-rshared /
touch /run/booted
while :; do sleep 1000 & wait; done
"""
CONTAINERD = f"""
version = 2
root = "%s"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
containerd.snapshotter = "native"
cni.conf_dir = "/run/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "authentication": {"webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
    "enableServer": False, "healthzPort": 0, "makeIPTablesUtilChains": False,
    "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "oomScoreAdj": 0, "protectKernelDefaults": True,
    "failSwapOn": False, "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
    "featureGates": {"CSIVolumeHealth": True}, "volumeStatsAggPeriod": "2s", "volumePluginDir": "/run/volumeplugins",
}  # fmt: skip


def tar_of(files, links=()):
    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
    return data.getvalue()


def busybox_image():
    """An archive as that of ``docker save``. Without a command it sleeps, so it also serves as the sandbox of pods."""
    names = set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}
    layer = tar_of(
        {"bin/busybox": Path(shutil.which("busybox")).read_bytes()}, [f"bin/{each}" for each in names]
    )
    config = {
        "architecture": subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
        "os": "linux",
        "config": {"Cmd": ["sleep", "1000000"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    texts = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return tar_of({"layer.tar": layer, **texts})


class Box:
    """A pid namespace and a mount namespace. Closing it ends all that runs in it."""

    def __init__(self, folder, network):
        self.folder, self._children = folder, {}
        folder.mkdir()
        namespaces = ["unshare", "--pid", "--mount", "--mount-proc", "--uts", "--ipc", "--kill-child"]
        settings = [f"{name}={value}" for name, value in SETTINGS.items()]
        self._first = subprocess.Popen([*network, *namespaces, "sh", "-ec", BOOT, "sh", *settings])
        wait_until(lambda: self.root.joinpath("run/booted").exists() if _child_of(self._first) else False)
        self.enter = ["nsenter", "-t", _child_of(self._first), "-m", "-p", "-n", "-u", "-i"]
        self.enter += ["env", "-i", f"PATH={KUBERNETES}:{os.environ['PATH']}", f"HOME={folder}"]

    @property
    def root(self):
        return Path(f"/proc/{_child_of(self._first)}/root")

    def attempt(self, *command, given=None):
        command = [*self.enter, *map(str, command)]
        return subprocess.run(command, input=given or "", capture_output=True, text=True, timeout=WITHIN_S)

    def run(self, *command, given=None):
        done = self.attempt(*command, given=given)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def start(self, program, *arguments):
        name = Path(program).name
        with (self.folder / f"{name}.log").open("a") as log:
            command = [*self.enter, program, *arguments]
            self._children[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, name):
        kill_process(int(_child_of(self._children[name])))
        self._children.pop(name).wait(WITHIN_S)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def close(self):
        kill_process(int(_child_of(self._first)))
        for name, child in self._children.items():
            child.wait(WITHIN_S)
            print(f"--- {name} of {self.folder.name}\n{self.log(name)[-3000:]}")
        self._first.wait(WITHIN_S)


def _child_of(process):
    return Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().strip()


class Node(Box):
    def boot(self, kubeconfig):
        folder = self.folder
        (folder / "containerd.toml").write_text(CONTAINERD % (folder / "containerd"))
        (folder / "kubelet.json").write_text(json.dumps(KUBELET))
        (folder / "image.tar").write_bytes(busybox_image())
        self.start("containerd", f"--config={folder}/containerd.toml")
        load = ("ctr", "-n", "k8s.io", "images", "import", "--snapshotter=native", folder / "image.tar")
        wait_until(lambda: self.attempt(*load).returncode == 0, what="containerd has the image")
        self.start_driver()
        flags = [f"--config={folder}/kubelet.json", f"--kubeconfig={kubeconfig}", "--node-ip=10.0.0.1"]
        self.start("kubelet", *flags, f"--hostname-override={folder.name}")

    def start_driver(self):
        self.start(PROGRAMS / "cloudverge-csi", f"--state-dir={self.folder}/volumes")

    def mounts(self):
        return json.loads(self.attempt(PROGRAMS / "cv", "status", "--json").stdout)["mounts"]

    def close(self):
        """The control groups of containers are not in a namespace, so runc must remove them."""
        with contextlib.suppress(KeyError, ValueError):  # it has not started, or has ended
            self.kill("kubelet")
            print(self.log("kubelet")[-6000:])
        runc = ("runc", "--root=/run/containerd/runc/k8s.io")
        for container in self.attempt(*runc, "list", "-q").stdout.split():
            self.attempt(*runc, "delete", "--force", container)
        super().close()


class ControlPlane(Box):
    def boot(self):
        folder, token = self.folder, secrets.token_hex(16)
        self.kubeconfig = folder / "kubeconfig"
        (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        self.run("openssl", "genrsa", "-out", folder / "key", "2048")
        self.start("etcd", "--data-dir=/var/lib/etcd")
        self.start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={folder}",
            f"--token-auth-file={folder}/tokens", "--disable-admission-plugins=ServiceAccount",
            f"--service-account-key-file={folder}/key", f"--service-account-signing-key-file={folder}/key",
            "--service-account-issuer=test", "--advertise-address=10.0.0.1", "--service-cluster-ip-range=10.1.0.0/24",
        )  # fmt: skip
        server = {"server": "https://10.0.0.1:6443", "certificate-authority": f"{folder}/apiserver.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        ready = ("kubectl", f"--kubeconfig={self.kubeconfig}", "get", "namespace", "default")
        wait_until(lambda: self.attempt(*ready).returncode == 0, WITHIN_S, "the API server answers", 0.5)
        self.start(
            "kube-controller-manager", f"--kubeconfig={self.kubeconfig}", "--controllers=persistentvolume-binder",
            "--leader-elect=false", "--secure-port=0", "--flex-volume-plugin-dir=/run/volumeplugins",
        )  # fmt: skip

    def kubectl(self, *words, given=None):
        return self.run("kubectl", f"--kubeconfig={self.kubeconfig}", *words, given=given)

    def apply(self, text):
        self.kubectl("apply", "-f", "-", given=text)

    def events(self, pod, reason):
        chosen = f"--field-selector=involvedObject.name={pod},reason={reason}"
        return self.kubectl("get", "events", chosen, "-o", "jsonpath={.items[*].message}")

    def wait_for(self, pod, phase):
        def is_there():
            now = self.kubectl("get", "pod", pod, "-o", "jsonpath={.status.phase}")
            assert now != "Failed", self.kubectl("describe", "pod", pod)
            return now == phase

        wait_until(is_there, WITHIN_S, f"{pod} is {phase}", 0.5)
