"""The tests of the mount's folders use the engine over a metaserver in memory."""

from tests.client.conftest import mounts

__all__ = ["mounts"]
