"""The Debian packages on a server and a laptop, each with a real systemd.

A start of the two costs too much for each step, so one test leads them through their life. Each file that a step
saves is checked again after later steps.
"""

import hashlib
import os
import re
import subprocess
from contextlib import ExitStack, closing

import pytest

from tests.fixtures.needs import needs
from tests.packaging.machine import Machine

pytestmark = pytest.mark.timeout(2400)

SERVER = "https://10.0.0.1:7420"
PASSWORD = "echo a password for the tests |"
CLUSTER_PID = "systemctl show -P MainPID cloudverge"
ANNS_UNIT = "cloudverge-mount-home-ann-cloud.service"
SLOW = "upload=200K"
SLOW_BYTES = 2_000_000  # longer than a mount waits after a plain unmount


class Site:
    """The two machines, and the digests of all files in Ann's space."""

    def __init__(self, server, laptop):
        self.server, self.laptop, self.digests = server, laptop, {}

    def save(self, machine, path, user="root", size=100_000):
        (machine.root / "srv/new").write_bytes(content := os.urandom(size))
        machine.run(f"cp /srv/new {path}", user)
        self.digests[os.path.basename(path)] = hashlib.sha256(content).hexdigest()

    def check(self, machine, folder, user="root"):
        lines = machine.run(f"cd {folder}; sha256sum *", user).splitlines()
        assert {line.split()[1]: line.split()[0] for line in lines} == self.digests

    def check_on_the_server(self):
        self.server.wait_for(
            "cat /mnt/cloud/* >/dev/null"
        )  # a slow restart of the servers takes a mount offline
        self.check(self.server, "/mnt/cloud")

    def sign_in(self, user):
        (self.laptop.root / "srv/ca.pem").write_text(self.server.run("cat /var/lib/cloudverge/ca.pem"))
        self.laptop.run(
            f"{PASSWORD} cv login --server {SERVER} --ca /srv/ca.pem --user ann --password-stdin", user
        )


@pytest.fixture
def site(tmp_path, debian, debs):
    with ExitStack() as stack:
        server = stack.enter_context(closing(Machine(tmp_path / "server", debian, debs, "10.0.0.1")))
        laptop = stack.enter_context(closing(Machine(tmp_path / "laptop", debian, debs, "10.0.0.2")))
        server.connect(laptop)
        server.boot()
        laptop.boot()
        yield Site(server, laptop)


def another_installation_runs_the_cluster(site):
    """It is a copy of the packages' files in /opt/old, which stands for a clone or an environment of pip."""
    site.server.run("""for package in /debs/*.deb; do dpkg-deb --extract $package /srv/unpacked; done
        mv /srv/unpacked/usr/lib/cloudverge /opt/old
        sed -i s,/usr/lib/cloudverge,/opt/old, /opt/old/pyvenv.cfg /opt/old/bin/cv*""")
    site.server.run(f"""PATH=/opt/old/bin:$PATH
        cv up --listen 10.0.0.1 --chunkservers 2 --no-web
        {PASSWORD} cv signup --cluster /var/lib/cloudverge --user ann --password-stdin \
            --invite-file /var/lib/cloudverge/secrets/admin-invitation
        cvmount /mnt/cloud
        NO_PROXY=example.org cv autostart""")
    site.save(site.server, "/mnt/cloud/of-the-other-installation")
    site.server.run("/opt/old/bin/cv sync")
    site.server.reboot()


def the_packages_take_the_cluster_over_after_a_backup(site):
    server, old = site.server, "pgrep -f '^/opt/old/.*-m cloudverge_(embedded|auth|metaserver|chunkserver)'"
    before = server.run(old)
    assert "cv adopt" in server.apt("install /debs/*.deb")
    for command in ("autostart", "new-history"):
        assert "cv adopt" in server.attempt(f"cv {command}").stderr
    assert server.run(old) == before, "installing leaves another installation's cluster alone"
    site.save(server, "/mnt/cloud/during-the-takeover")
    assert "the backup is in" in server.run("cv adopt")
    assert server.attempt(old).stdout == ""
    assert server.run(CLUSTER_PID) == server.run("cat /var/lib/cloudverge/supervisor.lock")
    site.check_on_the_server()
    server.run("cvumount /mnt/cloud; rm -r /opt/old; systemctl start cloudverge-mount-mnt-cloud")
    assert "NO_PROXY=example.org" in server.run("systemctl show -P Environment cloudverge-mount-mnt-cloud")


def the_installed_decoder_for_heif_loads(site):
    site.server.run("/usr/lib/cloudverge/bin/python -c 'import pillow_heif; pillow_heif.libheif_version()'")


def the_installed_python_is_whole_and_trusts_the_cas_of_the_system(site):
    server, python = site.server, "/usr/lib/cloudverge/bin/python -W error"
    server.run("cp /var/lib/cloudverge/ca.pem /usr/local/share/ca-certificates/ours.crt")
    ask = f"""{python} -c 'import urllib.request as r; r.urlopen("{SERVER}/healthz")'"""
    assert "CERTIFICATE_VERIFY_FAILED" in server.attempt(ask, "ann").stderr
    server.run("update-ca-certificates")
    server.run(ask, "ann")
    server.run("rm /usr/local/share/ca-certificates/ours.crt; update-ca-certificates --fresh")
    compiled = server.root.glob("usr/lib/cloudverge/python/lib/python*/lib-dynload/*.so")
    modules = ", ".join(path.name.partition(".")[0] for path in compiled)
    server.run(f"""{python} -c 'import zoneinfo, {modules}; zoneinfo.ZoneInfo("Europe/Paris")'""", "ann")
    assert server.run(f"{python} -c 'import site; print(site.ENABLE_USER_SITE)'", "ann") == "False"
    assert server.attempt("command -v python3").returncode, "the packages need no Python of the system"


def a_user_mounts_with_the_client_alone(site):
    laptop = site.laptop
    laptop.apt("install /debs/cloudverge-client_*.deb")
    assert "cloudverge-server" in laptop.attempt("cv up", "ann").stderr
    assert "cv login" in laptop.attempt("cvmount cloud", "ann").stderr
    assert "with sudo" in site.server.attempt("cv backup", "ann").stderr
    laptop.run(
        "loginctl enable-linger ann; ls /usr/share/man/man1/cv.1.gz /usr/share/bash-completion/completions/cv"
    )
    site.sign_in("ann")
    laptop.run(f"cvmount -o {SLOW} cloud; cv autostart; systemctl --user is-active {ANNS_UNIT}", "ann")
    site.save(laptop, "cloud/of-ann", "ann")
    site.check(laptop, "cloud", "ann")


def systemd_does_not_undo_an_unmount(site):
    for command in ("cvumount", "fusermount3 -u"):
        site.laptop.run(f"{command} cloud", "ann")
        site.laptop.wait_for(f"[ $(systemctl --user show -P SubState {ANNS_UNIT}) = dead ]", "ann")
        site.laptop.run(f"systemctl --user start {ANNS_UNIT}", "ann")


def power_off_during_an_upload(site, path, user):
    """One mount at a time, or the wait for one of them would hide that nothing waits for another."""
    site.save(site.laptop, path, user, SLOW_BYTES)
    site.laptop.power_off()
    site.check_on_the_server()
    site.laptop.boot()


def a_shutdown_waits_for_each_kind_of_mount(site):
    site.sign_in("root")
    site.laptop.run(f"echo '{SERVER} /mnt/fstab fuse.cloudverge nofail,_netdev,{SLOW} 0 0' >/etc/fstab")
    power_off_during_an_upload(site, "cloud/of-a-unit", "ann")
    site.laptop.wait_for("mountpoint /mnt/fstab")
    site.laptop.run(": >/etc/fstab")
    power_off_during_an_upload(site, "/mnt/fstab/of-fstab", "root")
    site.laptop.run(f"mkdir /mnt/shell; mount -t fuse.cloudverge -o {SLOW} {SERVER} /mnt/shell")
    power_off_during_an_upload(site, "/mnt/shell/of-a-shell", "root")


def unsent_changes_survive_a_reboot_without_a_network(site):
    laptop, is_mounted = site.laptop, "grep -q /home/ann/cloud /proc/mounts"
    laptop.wait_for(is_mounted)  # by linger: Ann has not logged in
    laptop.run("ls -l cloud", "ann")
    site.server.run("ip link set eth0 down")
    laptop.wait_for("cv status | grep offline", "ann")
    site.save(laptop, "cloud/saved-offline", "ann")
    laptop.reboot()
    laptop.wait_for(is_mounted)
    laptop.run("cmp /srv/new cloud/saved-offline", "ann")
    site.server.run("[ ! -e /mnt/cloud/saved-offline ]; ip link set eth0 up")
    laptop.wait_for("cv sync", "ann")
    site.check_on_the_server()


def a_new_cluster_and_a_storage_node_start_with_their_machine(site):
    """The laptop's own cluster must also outlast the upload of a mount that no unit knows."""
    laptop = site.laptop
    laptop.apt("install /debs/cloudverge-server_*.deb")
    laptop.run(site.server.run("cv add-node"))
    laptop.run(f"""cv up --chunkservers 1
        systemctl is-active cloudverge-node; systemctl is-active cloudverge
        cvmount --cluster /var/lib/cloudverge --cache-dir /srv/cache -o {SLOW} /mnt/own
        echo '/var/lib/cloudverge /mnt/own fuse.cloudverge nofail,_netdev 0 0' >/etc/fstab
        head -c {SLOW_BYTES} /dev/urandom | tee /srv/own >/mnt/own/file""")
    laptop.reboot()
    laptop.wait_for("mountpoint /mnt/own")
    laptop.run("cmp /srv/own /mnt/own/file")
    assert laptop.run(CLUSTER_PID) == laptop.run("cat /var/lib/cloudverge/supervisor.lock")
    site.server.wait_for("cv nodes | grep 10.0.0.2 | grep -w up")
    laptop.run("umount /mnt/own; cv down")


def a_failed_start_is_tried_again_but_not_for_a_cluster_of_another_installation(site):
    laptop, state = site.laptop, "systemctl show -P ActiveState cloudverge"
    assert "cv adopt" in laptop.attempt("mv /var/lib/cloudverge/packaged .; cv up").stderr
    assert laptop.run(state) == "inactive"
    laptop.run(
        "mv packaged /var/lib/cloudverge; echo wrong >>/var/lib/cloudverge/postgres/data/postgresql.conf"
    )
    assert laptop.attempt("cv up").returncode == 7
    laptop.wait_for(f"{state} | grep activating")
    laptop.run("cv down; mv /var/lib/cloudverge /srv/away")
    assert "its data is missing" in laptop.attempt("cv status").stdout
    assert laptop.attempt("mkdir /srv/m; cvmount --cluster /var/lib/cloudverge /srv/m").returncode == 7
    laptop.run("mv /srv/away /var/lib/cloudverge")


def an_upgrade_restarts_the_running_servers_and_mounts_go_on(site):
    laptop, node = site.laptop, "systemctl show -P MainPID cloudverge-node"
    for machine, servers in ((site.server, CLUSTER_PID), (laptop, node)):
        before, mounts = machine.run(servers), machine.run("pgrep cvmount")
        machine.apt("install --reinstall /debs/*.deb")
        assert machine.run(servers) not in (before, "0")
        assert machine.run("pgrep cvmount") == mounts
    assert laptop.run(CLUSTER_PID) == "0", "a stopped cluster stays stopped"
    site.save(laptop, "cloud/after-the-upgrade", "ann")
    laptop.wait_for("cv sync", "ann")
    site.check_on_the_server()


def a_purge_keeps_all_data(site):
    server = site.server
    server.run("ls /mnt/cloud; systemctl stop cloudverge")
    server.wait_for("cv status | grep offline")
    site.save(server, "/mnt/cloud/unsent-at-the-purge")
    listing = "find /var/lib/cloudverge -type f -exec cksum {} + | sort | cksum"
    before = server.run(listing)
    for machine in (site.laptop, server):
        machine.apt("purge cloudverge-server cloudverge-client")
        assert not (machine.root / "usr/lib/cloudverge").exists()
        assert machine.attempt("pgrep -af ^/usr/lib/cloudverge").stdout == ""
    assert server.run(listing) == before
    server.apt("install /debs/*.deb")
    server.run("systemctl is-active cloudverge; systemctl start cloudverge-mount-mnt-cloud")
    server.wait_for("cv sync")
    server.run("cvmount --cache-dir /srv/empty /mnt/fresh")
    site.check(server, "/mnt/fresh")


def test_nothing_is_lost_from_a_takeover_through_reboots_and_an_upgrade_to_a_purge(site):
    another_installation_runs_the_cluster(site)
    the_packages_take_the_cluster_over_after_a_backup(site)
    the_installed_decoder_for_heif_loads(site)
    the_installed_python_is_whole_and_trusts_the_cas_of_the_system(site)
    a_user_mounts_with_the_client_alone(site)
    systemd_does_not_undo_an_unmount(site)
    a_shutdown_waits_for_each_kind_of_mount(site)
    unsent_changes_survive_a_reboot_without_a_network(site)
    a_new_cluster_and_a_storage_node_start_with_their_machine(site)
    a_failed_start_is_tried_again_but_not_for_a_cluster_of_another_installation(site)
    an_upgrade_restarts_the_running_servers_and_mounts_go_on(site)
    a_purge_keeps_all_data(site)


def test_only_the_recommended_package_has_the_decoder_for_heif_and_it_names_the_gpl(debs):
    def shown(option, package, *fields):
        return subprocess.check_output(["dpkg-deb", option, package, *fields], text=True)

    (heif,), (server,) = debs.glob("cloudverge-heif_*.deb"), debs.glob("cloudverge-server_*.deb")
    for library in ("libheif", "libx265", "pillow_heif"):
        assert [each for each in debs.rglob("*.deb") if library in shown("-c", each)] == [heif]
    assert "GPL" in shown("-f", heif, "Description")
    assert "cloudverge-heif" in shown("-f", server, "Recommends")


def test_only_the_desktop_package_needs_gtk_and_the_pattern_for_a_server_leaves_it_out(debs):
    def needs_gtk(package):
        return "gtk" in subprocess.check_output(
            ["dpkg-deb", "-f", package, "Depends", "Recommends"], text=True
        )

    (desktop,) = filter(needs_gtk, debs.rglob("*.deb"))
    assert desktop.match("desktop/cloudverge-desktop_*.deb")
    listed = subprocess.check_output(["dpkg-deb", "-c", desktop], text=True)
    assert re.search(r"^-rwxr-xr-x .* \./usr/bin/cloudverge-desktop$", listed, re.MULTILINE)


def test_the_client_has_the_licences_of_its_python(debs):
    (client,) = debs.glob("cloudverge-client_*.deb")
    listed = subprocess.check_output(["dpkg-deb", "-c", client], text=True)
    licensed = set(re.findall(r"/usr/lib/cloudverge/python/licenses/(\w+)/\w", listed))
    assert licensed >= {"python", "openssl", "bzip2", "libexpat", "libffi", "libmpdec", "libuuid", "zstd"}


@needs("lintian")
def test_lintian_finds_no_error_but_the_explained_ones(debs):
    done = subprocess.run(
        ["lintian", "--fail-on", "error", *debs.rglob("*.deb")], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
