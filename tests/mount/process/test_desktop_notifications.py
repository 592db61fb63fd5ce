"""Which conflicts and stops the desktop is told, and how they arrive."""

import json
import subprocess
from pathlib import Path

import pytest
import trio

from cloudverge_mount.process import notifications
from cloudverge_mount.process.notifications import ENDED_S, LASTING_S, TOLD, Notifier, Teller
from tests.fixtures.needs import needs
from tests.fixtures.sessionbus import running, session_bus

WELL = {
    "mountpoint": "/home/ada/cloud", "conflicts": [], "degraded": [], "degraded_kinds": [],
    "not_sent": [], "right_ended": "",
    "is_away": False, "used_bytes": 5, "quota_bytes": 10,
}  # fmt: skip
FAILING = ["uploads do not succeed: all storage servers are full"]
OFFLINE = {"is_away": True, "degraded": ["no route"], "degraded_kinds": ["offline"]}


def tell(teller, now=0.0, **status):
    notices = teller.look(WELL | {"degraded_kinds": ["upload"]} | status, now)
    teller.told.update(*(notice.keys for notice in notices))
    return [f"{notice.summary}\n{notice.body}" for notice in notices]


def test_new_conflicts_are_told_together_and_once():
    teller = Teller()
    assert tell(teller, conflicts=["/a"])[0].startswith("A conflict with another device\n/a\n")
    many = ["/a", "/a", "/b", "/c", "/d", "/e"]
    assert tell(teller, conflicts=many)[0].startswith(
        "5 conflicts with other devices\n/a\n/b\n/c\nand 2 more\n"
    )
    assert not tell(teller, conflicts=many)
    assert not tell(Teller(teller.told), conflicts=many)
    assert not tell(teller)
    assert tell(teller, conflicts=["/a"])


@pytest.mark.parametrize(
    "status",
    [
        {"used_bytes": 10},
        {"degraded": FAILING},
        {"degraded": ["the servers have confirmed no change for 60 s: cv sync shows the reason"]},
        {"right_ended": "your right to this space has ended: revoked", "degraded": FAILING},
        {"not_sent": ["bytes of a closed file were lost: the disk is full"]},
        {"is_away": True, "degraded": ["in any words"], "degraded_kinds": ["room"]},
        {"is_away": True, "degraded": ["in any words"], "degraded_kinds": ["sign-in"]},
    ],
)
def test_each_stop_is_told_once(status):
    teller = Teller()
    assert len([text for now in range(0, 1000, 5) for text in tell(teller, now, **status)]) == 1


def test_being_offline_and_a_short_failure_are_no_stop():
    teller = Teller()
    assert not tell(teller, 0, degraded=FAILING)
    assert not tell(teller, 5, **OFFLINE)
    assert not tell(teller, 1000, **OFFLINE)
    assert not tell(teller, 1005, degraded=FAILING)


def test_a_stop_is_told_again_only_after_it_has_ended():
    teller = Teller()
    tell(teller, 0, degraded=FAILING)
    assert tell(teller, LASTING_S, degraded=FAILING)
    assert not tell(teller, 100, degraded=["the servers have confirmed no change for 60 s"])
    tell(teller, 1000, **OFFLINE)
    teller = Teller(teller.told)
    tell(teller, 0)
    assert not tell(teller, 60, degraded=FAILING) + tell(teller, 100, degraded=FAILING)
    tell(teller, 100 + ENDED_S)
    assert tell(teller, 1000, degraded=FAILING) + tell(teller, 1000 + LASTING_S, degraded=FAILING)


def test_changes_set_aside_are_not_told_again_in_the_words_of_the_next_mount():
    teller, place = Teller(), "they are saved in /state/1.jsonl: delete this file"
    assert tell(teller, not_sent=[f"2 changes were set aside, first a write; {place}"])
    assert not tell(Teller(teller.told), not_sent=[f"changes were set aside; {place}"])


@pytest.mark.trio
async def test_without_a_session_bus_the_status_is_not_read(tmp_path, autojump_clock):
    looks = []
    await Notifier(lambda: looks.append(1), tmp_path, {}).run()
    with trio.move_on_after(100):
        await Notifier(lambda: looks.append(1), tmp_path, {"XDG_RUNTIME_DIR": str(tmp_path)}).run()
    assert not looks


@pytest.mark.trio
@pytest.mark.slow
@needs("dbus-daemon")
@needs("gdbus")
@needs("nautilus")  # its extensions bring GLib for the system's Python
@pytest.mark.parametrize(("ability", "shown"), [("body-markup", "&lt;b&gt;&amp;"), ("body", "<b>&")])
async def test_a_name_arrives_as_text_when_a_desktop_appears_and_not_after_a_remount(
    tmp_path, monkeypatch, ability, shown
):
    monkeypatch.setattr(notifications, "EVERY_S", 0.05)
    monkeypatch.setattr(notifications, "RETRY_S", 0.2)
    conflicts, looks = ["-<b>& 'ü\\n\"\n\udcff"], []

    def progress():
        looks.append(1)
        return WELL | {"conflicts": conflicts}

    async def mount_until(condition):
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Notifier(progress, tmp_path, environment).run)
                while not condition():  # noqa: ASYNC110
                    await trio.sleep(0.02)
                nursery.cancel_scope.cancel()

    with session_bus() as bus:
        environment = {"DBUS_SESSION_BUS_ADDRESS": bus}
        await mount_until(lambda: len(looks) > 1)
        server = ["/usr/bin/python3", Path(__file__).with_name("notificationserver.py"), ability]
        with running(server, env=environment, stdout=subprocess.PIPE) as desktop:
            await mount_until((tmp_path / TOLD).exists)
            conflicts.append("/second")
            await mount_until(lambda: len((tmp_path / TOLD).read_text().split()) == 2)
            first, second = (json.loads(desktop.stdout.readline())[1].split("\n")[:-1] for _ in range(2))
    assert first == [f"-{shown} 'ü\\n\"\ufffd\ufffd"]
    assert second == ["/second"]


def test_a_share_that_has_ended_in_the_trash_is_told_once():
    teller, status = (
        Teller(),
        {"degraded": ["/a is back, but its link has ended"], "degraded_kinds": ["share-ended"]},
    )
    assert tell(teller, **status)[0].startswith("Restored files are no longer shared\n/a is back")
    assert not tell(teller, 1000, **status)
