"""Makes the history keep a state that is about to be replaced, however young. Attempts for ``Core.change``."""

from cloudverge_mount.operations.context import Core, NotStored
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Setattr


def keep_state(core: Core, ino: int) -> None:
    """Keep this file as it is now. For a folder, keep all that is committed in the space."""
    core.check_writable(ino)
    check_stored(core, ino)
    core.ledger.accept(Setattr(InodeId(ino), core.row(ino).ctime_ns, preserve=True))


def check_stored(core: Core, ino: int) -> None:
    """The history has only committed bytes, so dirty bytes are uploaded first, unless the servers are away."""
    if core.content.is_dirty(InodeId(ino)) and not core.rights.contact.is_away:
        raise NotStored(ino)
