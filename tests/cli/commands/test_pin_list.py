"""``cv pin`` without a path asks all mounts."""

from types import SimpleNamespace

import pytest

from cloudverge_cli.commands import pins
from cloudverge_protocol.errors import Code, Unavailable


def test_a_mount_that_is_ending_is_named_and_hides_no_pins_of_others(monkeypatch, capsys):
    def ask(mount, do, arguments):
        if mount.mountpoint == "/ending":
            raise Unavailable(Code.UNREACHABLE, "the mount does not answer")
        yield {"pins": [{"path": "/thesis", "state": "pinned"}], "lacking": []}

    mounts = [SimpleNamespace(mountpoint=path) for path in ("/ending", "/cloud")]
    monkeypatch.setattr(pins, "mounts_of", lambda path: mounts)
    monkeypatch.setattr(pins, "ask", ask)
    with pytest.raises(Unavailable, match="the pins of /ending are not listed"):
        pins.pin()
    assert "/cloud/thesis" in capsys.readouterr().out
