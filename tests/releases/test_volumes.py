"""``cv volume create`` against the servers of the fourth release, which cannot give a new space a quota."""

from tests.releases.installed import CURRENT, Device, install


def test_a_released_server_makes_no_volume_without_a_quota(make_cluster, tmp_path):
    (tmp_path / "release").mkdir()
    device, home = Device(tmp_path / "home", install("3aa67781", tmp_path / "release")), make_cluster().home
    device.cv("up", "--dir", home, "--chunkservers", 2, "--no-web")
    device.programs = CURRENT
    done = device.attempt("cv", "volume", "create", "data", "--size", "1G", "--cluster", home)
    assert (done.returncode, done.stdout, "too old" in done.stderr) == (1, "", True), done.stderr
    assert [each["kind"] for each in device.json("space", "list", "--cluster", home)] == ["personal"]
