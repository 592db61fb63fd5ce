"""Maps a ticket to its role in ``cloudverge_wire.rights``, and checks requests by that module's table. Pure."""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_past, check_writer
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.messages import FrameType, Message
from cloudverge_wire.rights import METASERVER_FRAMES, WRITERS, Role

_OF_MEMBERS: Final = {"owner": Role.OWNER, "editor": Role.EDITOR, "reader": Role.READER}
_ABOUT: Final = {FrameType.PURGE_STEP: "file", FrameType.PURGE_PREVIEW: "file", FrameType.RETENTION: "space"}


def role_of(identity: Identity) -> Role:
    """The role of a ticket in the table of rights. Each ticket has exactly one."""
    if not identity.is_confined:
        return _OF_MEMBERS[identity.role]
    if not identity.may_write:
        return Role.VIEWER
    return Role.GUEST if identity.sees_own_past else Role.MACHINE


def check_frame(identity: Identity, kind: FrameType, message: Message) -> None:
    """Refuse a frame that the table of rights does not allow for the caller's role.

    A caller who may not see the history is told that the thing asked for does not exist.
    """
    roles = METASERVER_FRAMES[kind]
    if role_of(identity) in roles:
        return
    if roles == WRITERS:
        check_writer(identity)
    check_past(identity, getattr(message, "space", identity.space), _ABOUT.get(kind, "folder"))
    raise Denied(Code.FORBIDDEN, "only an owner of the space can remove files from its past")
