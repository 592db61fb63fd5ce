"""The keyring of the system, which may wait for its user."""

import sys
import threading
import types

from cloudverge_client.account.keyring import Keyring


def test_a_keyring_is_asked_again_after_the_user_has_unlocked_it(monkeypatch):
    unlocked, answered = threading.Event(), threading.Event()

    def get_password(_service: str, _name: str) -> str:
        assert unlocked.wait(10)
        answered.set()
        return "secret"

    backend = types.SimpleNamespace(priority=5, get_password=get_password)
    monkeypatch.setitem(sys.modules, "keyring", types.SimpleNamespace(get_keyring=lambda: backend))
    keyring = Keyring(wait_s=0.5)
    assert keyring.get("profile") is None
    unlocked.set()
    assert answered.wait(10)
    keyring._waiting.join(10)  # ``threading.enumerate`` leaves out a thread a moment before it ends
    monkeypatch.setattr(keyring, "_wait_s", 60.0)
    assert keyring.get("profile") == "secret"
