"""The system's keyring, through an optional library that may be missing, fail, or wait for ever.

So each request runs in its own thread with a short time limit, and any failure counts as "there is no keyring". While a
request waits, for example for the user to unlock the keyring, further requests fail at once. Nothing may depend on a
keyring.
"""

import threading
from collections.abc import Callable
from typing import Any, Final

SERVICE: Final = "cloudverge"
WAIT_S: Final = 3.0
USABLE_PRIORITY: Final = 1  # backends below this store nothing, or store it in a plain file


class Keyring:
    """Secrets by name."""

    def __init__(self, wait_s: float = WAIT_S) -> None:
        self._wait_s = wait_s
        self._waiting: threading.Thread | None = None  # a request that took too long

    def put(self, name: str, secret: str) -> bool:
        """Store a secret. Returns False if that fails."""

        def put(ring: Any) -> bool:  # noqa: ANN401  the library has no types
            ring.set_password(SERVICE, name, secret)
            return bool(ring.get_password(SERVICE, name) == secret)

        return self._asked(put) or False

    def get(self, name: str) -> str | None:
        """The stored secret, or None."""
        return self._asked(lambda ring: ring.get_password(SERVICE, name))

    def forget(self, name: str) -> None:
        """Delete the secret."""
        self._asked(lambda ring: ring.delete_password(SERVICE, name))

    def _asked[T](self, action: Callable[[Any], T]) -> T | None:
        """The result of ``action`` with the backend; None if it fails or takes too long."""
        if self._waiting is not None and self._waiting.is_alive():
            return None
        outcome: list[T] = []

        def ask() -> None:
            try:
                ring = _backend()
                if ring is not None:
                    outcome.append(action(ring))
            except Exception:  # noqa: S110  a backend may raise anything, which counts as no keyring
                pass

        thread = threading.Thread(target=ask, name="keyring", daemon=True)
        thread.start()
        thread.join(self._wait_s)
        self._waiting = thread if thread.is_alive() else None
        return outcome[0] if outcome and self._waiting is None else None


def _backend() -> Any:  # noqa: ANN401  the library has no types
    """The backend, or None if no backend stores secrets safely."""
    try:
        import keyring  # optional, and slow to import
    except ImportError:
        return None
    found = keyring.get_keyring()
    return found if found.priority >= USABLE_PRIORITY else None
