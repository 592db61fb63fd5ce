"""Parsing of mount tables, mount options, fstab devices and addresses."""

import fcntl
import os
from pathlib import Path

import pytest

from cloudverge_cli.commands.cvmount import make_config
from cloudverge_cli.commands.mounthelper import parse_arguments, request_of, split_device
from cloudverge_cli.commands.mountrequest import MountRequest
from cloudverge_client.account.clusteraddress import load_cluster, remote, split_address, supervisor_runs
from cloudverge_client.account.credentials import file_name
from cloudverge_host.mounts import parse_mountinfo
from cloudverge_mount.kernel.mount import fuse_options
from cloudverge_mount.kernel.mountoptions import parse_options
from cloudverge_mount.kernel.mounttable import prepare, resolve
from cloudverge_mount.kernel.refusals import errno_of
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Refused, Unavailable, make_error

ALWAYS = ("noatime", "subtype=cloudverge")
TABLE = """\
22 1 254:0 / / rw,relatime - ext4 /dev/vda rw
90 22 0:45 / /home/ann/my\\040cloud ro,nosuid,nodev - fuse cloudverge:ann rw,user_id=1000
91 22 0:46 / /home/ann/cloud rw - fuse cloudverge:ann rw
93 22 0:48 / /mnt ro - fuse cloudverge:ann ro,user_id=0
92 22 0:47 / /home/ann/cloud rw - tmpfs none rw
short line
"""


def test_the_mount_table_is_unescaped_and_the_top_mount_counts():
    there = parse_mountinfo(TABLE, Path("/home/ann/my cloud"))
    assert there == ("0:45", "fuse", "cloudverge:ann", False)
    assert parse_mountinfo(TABLE, Path("/home/ann/cloud")).kind == "tmpfs"
    assert parse_mountinfo(TABLE, Path("/home/ann")) is None
    assert parse_mountinfo(TABLE, Path("/mnt")).read_only


def test_a_mountpoint_is_created_and_a_mount_does_not_hide_files_by_accident(tmp_path):
    prepare(tmp_path / "a" / "b")
    assert (tmp_path / "a" / "b").is_dir()
    (tmp_path / "a" / "file").touch()
    with pytest.raises(Refused, match="not empty"):
        prepare(tmp_path / "a")
    prepare(tmp_path / "a", nonempty=True)
    with pytest.raises(Refused, match="not a folder"):
        prepare(tmp_path / "a" / "file")


def test_a_mountpoint_has_the_same_name_through_links(tmp_path, monkeypatch):
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    monkeypatch.chdir(tmp_path / "real")
    assert resolve(Path("cloud")) == resolve(tmp_path / "link" / "x" / ".." / "cloud")
    assert resolve(Path("/")) == Path("/")


def test_options_are_sorted():
    options = parse_options(
        ["preserve_owner,allow_other", "suid,dev,x-systemd.automount,_netdev,space=photos"]
    )
    assert options.preserve_owner
    assert options.kernel == ("allow_other", "suid", "dev")
    assert options.values == {"space": "photos"}
    assert fuse_options(options, "ann", uid=0) == {
        "default_permissions", "allow_other", "suid", "dev", "fsname=cloudverge:ann", *ALWAYS,
    }  # fmt: skip


@pytest.mark.parametrize(
    "pair", ["ro,rw", "suid,nosuid", "dev,nodev", "exec,noexec", "sync,async", "allow_other,allow_root"]
)
def test_of_options_that_contradict_each_other_the_last_one_wins(pair):
    one, other = pair.split(",")
    for first, last in ((one, other), (other, one)):
        assert parse_options([first, last]).kernel == (last,)
        assert parse_options([f"{last},{first},{last}"]).kernel == (last,)
    assert parse_options(["ro,rw"]).read_only is False
    assert parse_options(["fsname=a,fsname=b"]).fsname == "b"


@pytest.mark.parametrize("word", ["strictatime", "relatime", "dirsync"])
def test_a_released_option_without_effect_is_accepted_with_one_warning(word):
    options = parse_options(["ro", word, word])
    assert options.kernel == ("ro",)
    assert [text.partition(":")[0] for text in options.warnings] == [f"-o {word} has no effect"]


@pytest.mark.parametrize("word", ["remount"])
def test_an_option_that_would_have_no_effect_is_refused_with_a_reason(word):
    with pytest.raises(Refused, match=f"-o {word} is not possible: .{{20}}"):
        parse_options(["ro", word])


def test_the_source_in_the_mount_table_is_one_word():
    assert "fsname=cloudverge:our_photos__2026" in fuse_options(parse_options([]), "our photos, 2026", uid=0)


def test_the_kernel_checks_permissions_unless_only_root_has_access():
    here = parse_options(["fsname=here,subtype=x"])
    assert fuse_options(here, "ann", uid=0) == {"fsname=here", "subtype=x", "noatime"}
    assert fuse_options(here, "ann", uid=1000) == {
        "default_permissions",
        "fsname=here",
        "subtype=x",
        "noatime",
    }
    for word in ("allow_other", "allow_root"):
        assert "default_permissions" in fuse_options(parse_options([word]), "ann", uid=0)


@pytest.mark.parametrize("word", ["preserve_owners", "allow_other=1", "fsname", "max_read=4096", "space"])
def test_an_unknown_option_is_refused_by_name(word):
    with pytest.raises(Refused, match=word):
        parse_options([word])


@pytest.mark.parametrize(
    ("device", "named"),
    [
        ("cloudverge", {}),
        ("none#photos", {"space": "photos"}),
        ("/srv/cluster", {"cluster": "/srv/cluster"}),
        ("/srv/cluster#photos", {"cluster": "/srv/cluster", "space": "photos"}),
        ("https://files.example.org#12", {"server": "https://files.example.org", "space": "12"}),
    ],
)
def test_a_device_of_fstab_names_a_cluster_and_a_space(device, named):
    assert split_device(device) == named


@pytest.mark.parametrize("name", ["uid", "gid"])
def test_options_that_are_numbers_are_checked(name):
    with pytest.raises(Refused, match=f"-o {name}=x: a number is expected"):
        make_config(MountRequest(Path("/mnt/x"), options=(f"{name}=x",)))


@pytest.mark.parametrize(
    ("path", "said"),
    [
        ("/etc/hosts", "/etc/hosts is not a folder"),
        ("/etc/hosts/x", "cannot mount at /etc/hosts/x: Not a directory"),
        ("/proc/xyz", "cannot mount at /proc/xyz: No such file or directory"),
    ],
)
def test_a_path_where_no_folder_can_be_made_is_refused_in_one_line(path, said):
    with pytest.raises(CloudVergeError) as refused:
        prepare(resolve(Path(path)))
    assert refused.value.message == said


def test_a_loop_of_links_above_the_mountpoint_is_refused(tmp_path):
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    with pytest.raises(CloudVergeError, match="Too many levels"):
        prepare(resolve(tmp_path / "loop" / "x"))


def test_a_device_that_names_nothing_is_refused():
    with pytest.raises(Refused):
        split_device("server:/export")


def test_the_command_line_of_mount_8_becomes_one_of_cvmount():
    words = ["/srv/c#photos", "/mnt/x", "-n", "-v", "-o", "rw,nosuid,cache-dir=/var/cache/x"]
    config = make_config(request_of(parse_arguments(words)))
    assert config.mountpoint == Path("/mnt/x")
    assert config.cluster_folder == Path("/srv/c")
    assert config.cache_folder == Path("/var/cache/x")
    assert config.space == "photos"
    assert "subtype" not in str(config.options.kernel)
    assert config.options.fsname == "/srv/c#photos"
    assert parse_arguments(["none", "/mnt/x", "-f"]).fake


def test_the_default_cluster_is_where_the_environment_says(monkeypatch, tmp_path):
    monkeypatch.setenv("CLOUDVERGE_DATA_DIR", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))  # no account is signed in
    assert make_config(MountRequest(Path("/mnt/x"))).cluster_folder == tmp_path


def test_endpoints_are_read_from_the_cluster_folder(tmp_path):
    with pytest.raises(Unavailable, match="no cluster"):
        load_cluster(tmp_path)
    (tmp_path / "cluster.json").write_text("{}")
    with pytest.raises(ProtocolFault, match="damaged"):
        load_cluster(tmp_path)
    (tmp_path / "cluster.json").write_text(
        '{"cluster": "abc", "auth_url": "http://127.0.0.1:1", "metaserver_frames": "127.0.0.1:2", "ca": null}'
    )
    assert load_cluster(tmp_path).metaserver == ("127.0.0.1", 2)


def test_addresses_are_split_and_nonsense_is_refused():
    assert split_address("host:12") == ("host", 12)
    assert split_address("[::1]:12") == ("::1", 12)
    for text in ("", ":12", "host:port"):
        with pytest.raises(ProtocolFault):
            split_address(text)


def test_a_password_never_travels_in_plain_text_to_another_machine():
    assert remote("http://127.0.0.1:80", None, None).metaserver[0] == "127.0.0.1"
    with pytest.raises(Refused, match="https"):
        remote("http://files.example.org", None, None)


def test_a_server_does_not_choose_the_file_of_its_credentials():
    with pytest.raises(ProtocolFault):
        file_name("../../etc/passwd", "ann")
    with pytest.raises(Refused):
        file_name("0123456789abcdef", "../ann")


def test_every_code_has_an_errno():
    assert all(errno_of(make_error(code)) > 0 for code in Code)


def test_after_a_power_failure_another_program_with_its_pid_is_not_the_supervisor(tmp_path):
    lock = tmp_path / "supervisor.lock"
    lock.write_text(f"{os.getpid()}\n")
    (tmp_path / "cluster.json").write_text(f'{{"supervisor_pid": {os.getpid()}}}')
    assert not supervisor_runs(tmp_path)
    with lock.open() as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert supervisor_runs(tmp_path)


@pytest.mark.parametrize("name", ["my\u00a0cloud", "my\u3000cloud", "a\rb", "a\u2028b", "caf\udce9"])
def test_a_mountpoint_with_any_name_is_found_in_the_mount_table(name):
    table = f"50 22 0:44 / /{name} rw - fuse.cloudverge cloudverge:ann rw\n"
    assert parse_mountinfo(table, Path("/", name)).device == "0:44"
