"""A journey of a user other than root, whose laptop reaches only port 443, and for a while not even that."""

import contextlib
import hashlib
import json
import os
import pwd
import shutil
import subprocess

import pytest

from tests.fixtures.cluster import wait_until
from tests.fixtures.needs import needs
from tests.fixtures.oneaddress import PASSWORD, OneAddress
from tests.setup.test_first_steps import FOR_THE_NETWORK, as_a_user, copy_tree


class Traveller:
    """Debian's Python and a clone of her own. Each boot has namespaces of its own, which end with all in them."""

    def __init__(self, site):
        self._site, self._boot = site, None
        self.home = site.cluster.new_path("traveller")
        copy_tree(self.home / "clone")
        words = as_a_user(self.home)
        self._apart, self._as_user = words[: words.index("setpriv")], words[words.index("setpriv") :]
        bare = {"HOME": str(self.home), "PATH": f"{self.home}/clone/.venv/bin:/usr/bin:/bin"}
        online = {name: value for name, value in os.environ.items() if FOR_THE_NETWORK.fullmatch(name)}
        subprocess.run(
            [*self._as_user, self.home / "clone/dev", "run", "true"], env=online | bare, check=True
        )
        self._environment = bare | {
            "SSL_CERT_FILE": str(site.authority),
            "XDG_RUNTIME_DIR": f"{self.home}/run",
        }

    def boot(self):
        self.power_off()
        shutil.rmtree(self.home / "run", ignore_errors=True)
        command = [*self._site.laptop.enter, *self._apart, "sh", "-c", "echo up; while sleep 1; do :; done"]
        self._boot = subprocess.Popen(command, env=self._environment, stdout=subprocess.PIPE)
        assert self._boot.stdout.readline() == b"up\n"
        self.do("mkdir -m 700 run")

    def power_off(self):
        if self._boot is not None:
            with self._boot:  # its output ends when the last process of the namespace has ended
                self._boot.kill()
                self._boot.stdout.read()
            self._boot = None

    def attempt(self, script):
        pid = self._boot.pid
        enter = ["nsenter", f"--target={pid}", "--mount", "--net", f"--pid=/proc/{pid}/ns/pid_for_children"]
        command = [*enter, *self._as_user, "sh", "-ec", f"cd; {script}"]
        return subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=180)

    def do(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}:\n{done.stderr}{done.stdout}"
        return done.stdout

    def status(self):
        return json.loads(self.do("cv status --json"))

    def sums(self):
        lines = self.do("cd cloud/trip; sha256sum *").splitlines()
        return {line[66:]: line[:64] for line in lines}


def sums_in(folder):
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in folder.iterdir()}


def limit_the_line(site, rate):
    for enter in (site.laptop.enter, site.laptop.enter_servers):
        links = json.loads(subprocess.check_output([*enter, "ip", "-json", "link", "show", "type", "veth"]))
        # Packets of the usual size, as on a real line.
        subprocess.run([*enter, "ip", "link", "set", links[0]["ifname"], "gso_max_segs", "1"], check=True)
        shape = ["root", "tbf", "rate", rate, "burst", "10k", "latency", "100ms"]
        subprocess.run([*enter, "tc", "qdisc", "add", "dev", links[0]["ifname"], *shape], check=True)


def prepare(site, ann, desktop):
    (desktop / "trip").mkdir()
    for name, data in {
        "map": os.urandom(3 << 20),
        "plan": b"plan\n",
        "diary": b"day 1\n",
        "tickets": b"old\n",
    }.items():
        (desktop / "trip" / name).write_bytes(data)
    desktop.sync()
    ann.boot()
    assert int(ann.do("id -u")) == pwd.getpwnam("nobody").pw_uid
    ann.do(f"echo '{PASSWORD}' | cv login {site.host} --user ann --device laptop --password-stdin")
    ann.do("cvmount cloud; cv pin cloud/trip")
    (mount,) = ann.status()["mounts"]
    assert (mount["degraded"], mount["pinned"]["pins"], mount["pinned"]["is_complete"]) == ([], 1, True)


def travel(site, ann, pinned):
    site.laptop.unplug()
    wait_until(lambda: "offline since" in ann.status()["verdict"], 60, "the status says offline", 1)
    assert "nothing waits to be sent" in ann.status()["verdict"]
    ann.boot()
    ann.do("rm -r .cache")
    ann.do("cvmount cloud")
    assert "offline since" in ann.status()["verdict"]
    assert ann.sums() == pinned
    ann.do(
        "cd cloud/trip; echo day 2 >>diary; echo by train >new; mv new plan; head -c 1M /dev/urandom >photo; sync *"
    )
    assert "3 files (1.0 MiB)" in ann.status()["verdict"]
    assert ann.attempt("cv sync").returncode != 0
    edited = ann.sums()
    ann.boot()
    assert "not mounted, with changes that are not uploaded" in ann.status()["verdict"]
    ann.do("cvmount cloud")
    assert ann.sums() == edited
    assert "3 files (1.0 MiB)" in ann.status()["verdict"]
    return edited


@pytest.mark.slow
@pytest.mark.timeout(900)
@needs("nginx")
@needs("nft")
def test_nothing_is_lost_on_a_journey_and_the_status_is_right_at_each_step():
    with OneAddress("nginx") as site, contextlib.ExitStack() as stack:
        at_home = site.person("ann")
        at_home.enter = site.laptop.enter_servers
        desktop, ann = at_home.sign_up().mount(), Traveller(site)
        stack.callback(ann.power_off)
        prepare(site, ann, desktop)
        edited = travel(site, ann, sums_in(desktop / "trip"))
        (desktop / "trip" / "plan").write_bytes(b"by plane\n")
        (desktop / "trip" / "tickets").write_bytes(b"new\n")
        desktop.sync()
        theirs = sums_in(desktop / "trip")
        limit_the_line(site, "1mbit")
        site.laptop.plug()
        wait_until(lambda: not ann.status()["mounts"][0]["is_away"], 90, "the laptop is back", 1)
        ann.do("cv sync")
        wait_until(lambda: ann.status()["mounts"][0]["pinned"]["is_complete"], 60, "the pin is current", 1)
        found = sums_in(desktop / "trip")
        assert ann.sums() == found
        (copy,) = [name for name in found if name.startswith("plan (laptop, ")]
        assert found == edited | {"plan": theirs["plan"], "tickets": theirs["tickets"], copy: edited["plan"]}
        (mount,) = ann.status()["mounts"]
        assert (mount["degraded"], mount["pending_files"], len(mount["conflicts"])) == ([], 0, 1)
