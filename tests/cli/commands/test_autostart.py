"""``cv autostart``: units that start the same mount again, and a mountpoint where no file is saved by mistake."""

import os
import subprocess
from pathlib import Path

import pytest
from typer.testing import CliRunner

from cloudverge_cli.commands import autostart, needrestart, unitfolder
from cloudverge_cli.commands.autostart import units_of_mount
from cloudverge_cli.commands.cvmount import make_config
from cloudverge_cli.commands.mountrequest import MountRequest
from cloudverge_cli.commands.systemdunits import Unit
from cloudverge_cli.commands.unitfolder import Units, kept_environment, unit_of_folder
from cloudverge_mount.kernel.emptymountpoint import guarded, set_immutable
from cloudverge_mount.process.runningmounts import MountRecord


@pytest.fixture
def cluster(tmp_path) -> Path:
    folder = tmp_path / "cluster"
    folder.mkdir()
    (folder / "settings.json").touch()
    return folder


@pytest.fixture
def cv(tmp_path, monkeypatch, cluster):
    """Runs ``cv autostart`` with one mount, and with a folder of its own for units."""
    arguments = ("--cluster", str(cluster), str(tmp_path / "my cloud"))
    record = MountRecord(
        str(tmp_path / "my cloud"),
        1,
        1,
        "ann",
        "cache",
        "socket",
        cluster_folder=str(cluster),
        arguments=arguments,
    )
    units = Units(tmp_path / "units", of_system=False)
    monkeypatch.setattr(autostart, "all_mounts", lambda: [record])
    monkeypatch.setattr(autostart, "own_units", lambda: units)
    app = autostart.typer.Typer()
    app.command()(autostart.autostart)

    def run(*words: object) -> str:
        done = CliRunner().invoke(app, [str(word) for word in words])
        if done.exception and not isinstance(done.exception, SystemExit):
            raise done.exception
        return done.output

    return run


def test_a_mount_starts_after_its_cluster_until_it_is_removed(cv, cluster, tmp_path):
    assert "enable-linger" in cv(tmp_path / "my cloud")
    assert cv("--list").splitlines() == [f"cluster {cluster}", f"mount {tmp_path}/my cloud"]
    links = sorted((tmp_path / "units" / "default.target.wants").iterdir())
    assert [link.name.split("-")[1] for link in links] == ["cluster", "mount"]
    assert f"After={links[0].name}" in links[1].read_text()
    assert f'"--cluster" "{cluster}" "{tmp_path}/my cloud"' in links[1].read_text()
    cv("--remove", tmp_path / "my cloud")
    assert cv("--list").splitlines() == [f"cluster {cluster}"]
    cv("--remove")
    assert "no cluster or mount" in cv("--list")


def selected_by_needrestart(rule_file, *names):
    """Those that it would restart. Like needrestart, this evaluates the file as Perl after the default rules."""
    script = """
        use strict;
        my %nrconf = (override_rc => {qr(^dbus) => 0});
        eval do { local(@ARGV, $/) = shift; <> };
        die $@ if $@;
        my %rules = %{$nrconf{override_rc}};
        for my $name (@ARGV) { print "$name\\n" unless grep { $name =~ /$_/ && !$rules{$_} } keys %rules }
    """
    return subprocess.check_output(["perl", "-e", script, rule_file, *names], text=True).split()


def test_needrestart_restarts_roots_cluster_but_not_its_mount(cv, tmp_path, monkeypatch):
    monkeypatch.setattr(needrestart, "RULE_FILE", written := tmp_path / "needrestart/conf.d/rule.conf")
    cv(tmp_path / "my cloud")
    assert not written.exists()
    units = Units(tmp_path / "system", of_system=True)
    monkeypatch.setattr(autostart, "own_units", lambda: units)
    monkeypatch.setattr(autostart, "set_immutable", lambda *_: True)
    cv(tmp_path / "my cloud")
    of_cluster, of_mount = units.names()
    packaged = Path(__file__).parents[3] / "packaging/debian/client/etc/needrestart/conf.d/cloudverge.conf"
    for file in (written, packaged):
        assert selected_by_needrestart(file, of_cluster, of_mount, "dbus.service") == [of_cluster]
    cv("--remove", tmp_path / "my cloud")
    assert not written.exists()


def test_a_storage_node_starts_with_only_its_folder(tmp_path):
    assert unit_of_folder(tmp_path) is None
    (tmp_path / "node.json").touch()
    unit = unit_of_folder(tmp_path)
    assert unit.start[1:] == ("join", "--dir", str(tmp_path))
    assert "Type=exec" in unit.text(of_system=True)


def test_a_cluster_waits_for_its_disks(cluster, monkeypatch):
    disk = f"{cluster}/chunkserver-1"
    monkeypatch.setattr(unitfolder, "mounted_below", lambda _: [disk])
    text = unit_of_folder(cluster).text(of_system=True)
    assert f'RequiresMountsFor="{cluster}" "{disk}"\n' in text.partition("[Service]")[0]


def test_different_paths_have_different_units_and_systemd_expands_nothing():
    records = [
        MountRecord(path, 1, 1, "", "", "", arguments=(path,)) for path in ("/a/b-c", "/a-b/c", '/50%"$HOME')
    ]
    units = [units_of_mount(record)[0] for record in records]
    assert len({unit.name for unit in units}) == 3
    assert units[2].start[0] in units[2].text(of_system=True)
    assert '"/50%%\\"$$HOME"' in units[2].text(of_system=True)


def test_the_stored_arguments_make_the_same_mount_again(tmp_path):
    token = tmp_path / "token"
    token.touch(0o600)
    token.write_text("secret")
    requests = (
        MountRequest(
            tmp_path / "m",
            cluster=tmp_path,
            user="ann",
            space="team",
            options=("ro,uid=5", "acl,fuse=direct,offline=strict"),
        ),
        MountRequest(tmp_path / "m", options=(f"server=https://x.example,token-file={token},cache-dir=/c",)),
        MountRequest(tmp_path / "m", server="https://x.example", metaserver="x:1", ca=Path("/ca"), grant=3),
    )
    for request in requests:
        config = make_config(request)
        words = list(config.arguments())
        again = {"mountpoint": Path(words.pop())}
        for flag, value in zip(words[::2], words[1::2], strict=True):
            name = flag.strip("-").replace("-", "_")
            again["options" if name == "o" else name] = (value,) if name == "o" else value
        made = make_config(MountRequest(**again))
        assert made.arguments() == config.arguments()
        assert made.options.values.get("offline") == config.options.values.get("offline")
        assert "secret" not in "".join(config.arguments())


def test_the_empty_folder_below_a_mount_is_read_only_and_one_with_files_is_left_alone(tmp_path):
    folder = tmp_path / "m"
    folder.mkdir(mode=0o755)
    for _ in range(2):
        with guarded(folder):
            assert folder.stat().st_mode & 0o777 == 0o755  # fusermount3 refuses a folder that is not writable
        assert folder.stat().st_mode & 0o777 == 0o555
    with pytest.raises(OSError, match="refused"), guarded(folder):
        raise OSError("refused")
    assert folder.stat().st_mode & 0o777 == 0o555
    folder.chmod(0o755)
    (folder / "file").touch()
    with guarded(folder):
        pass
    assert folder.stat().st_mode & 0o777 == 0o755


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_programs_of_root_cannot_write_to_the_protected_folder(tmp_path):
    if not set_immutable(tmp_path, True):
        pytest.skip("this file system has no immutable folders")
    try:
        with pytest.raises(PermissionError):
            (tmp_path / "file").touch()
    finally:
        assert set_immutable(tmp_path, False)
    (tmp_path / "file").touch()
    assert not set_immutable(tmp_path, True)


def test_a_mount_waits_for_its_disks_and_finds_its_unsent_changes(tmp_path, monkeypatch):
    for kind in ("config", "state", "cache"):
        monkeypatch.setenv(f"XDG_{kind.upper()}_HOME", f"/{kind}")
    (unit,) = units_of_mount(MountRecord("/m", 1, 1, "", "/kept", "", arguments=("--token-file", "/t", "/m")))
    Units(tmp_path, of_system=True).add(unit)
    lines = (tmp_path / unit.name).read_text().splitlines()
    own = '"/config/cloudverge" "/state/cloudverge" "/cache/cloudverge"'
    assert f'RequiresMountsFor="/m" "/kept" "/t" {own}' in lines
    assert 'Environment="XDG_STATE_HOME=/state"' in lines


def test_every_legal_path_gets_a_unit_of_its_own(tmp_path):
    units = Units(tmp_path, of_system=True)
    names = ("я" * 100 + "1", "я" * 100 + "2", "x" * 230, "x" * 231, "caf\udce9", "a\nb\rc", "end\\", "5%41")
    for name in names:
        (unit,) = units_of_mount(MountRecord(f"/{name}", 1, 1, "", "", "", arguments=(f"/{name}",)))
        units.add(unit)
        lines = (tmp_path / unit.name).read_bytes().decode().split("\n")
        assert all(line.isprintable() and not line.endswith("\\") for line in lines)
    assert sorted(units.path_of(name).name for name in units.names()) == sorted(names)
    assert f"cloudverge-mount-{'x' * 230}.service" in units.names(), "a name that fits stays"


def test_the_unit_of_a_mount_keeps_the_way_to_a_one_address_but_no_password():
    way = {"SSL_CERT_FILE": "/ca.pem", "HTTPS_PROXY": "http://proxy:3128"}
    assert kept_environment(way) == ["SSL_CERT_FILE=/ca.pem", "HTTPS_PROXY=http://proxy:3128"]
    assert kept_environment({"https_proxy": "http://ann:s3cret@proxy:3128"}) == []


def test_the_unit_of_a_cluster_keeps_the_proxy_too(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy:3128")
    Units(tmp_path, of_system=True).add(unit := unit_of_folder(cluster))
    assert 'Environment="HTTPS_PROXY=http://proxy:3128"' in (tmp_path / unit.name).read_text()


def test_a_unit_that_names_a_symlink_is_removed_or_replaced(cv, tmp_path):
    link, units = tmp_path / "link", autostart.own_units()
    link.symlink_to("my cloud")
    released = Unit("mount", link, ("cvmount", str(link)))
    for path in (link, tmp_path / "my cloud"):
        units.add(released)
        cv("--remove", path)
        assert units.names() == []
    units.add(released)
    cv(link)
    assert cv("--list").splitlines()[1:] == [f"mount {tmp_path}/my cloud"]


def test_the_unit_of_a_cluster_keeps_the_name_of_its_symlink(cv, cluster, tmp_path):
    (link := tmp_path / "link").symlink_to(cluster)
    autostart.own_units().add(unit_of_folder(link))
    cv(link)
    assert cv("--list").splitlines() == [f"cluster {link}"]
    cv("--remove", link)
    assert autostart.own_units().names() == []
