"""The role of a ticket in ``cloudverge_wire.rights``, and the check of frames by that table. Pure."""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_past, check_writer
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.messages import FrameType, Message
from cloudverge_wire.rights import METASERVER_FRAMES, WRITERS, Role

_OF_MEMBERS: Final = {"owner": Role.OWNER, "editor": Role.EDITOR, "reader": Role.READER}
_ABOUT: Final = {FrameType.PURGE: "file", FrameType.PURGE_PREVIEW: "file", FrameType.RETENTION: "space"}


def role_of(identity: Identity) -> Role:
    """Exactly one role."""
    if not identity.is_confined:
        return _OF_MEMBERS[identity.role]
    if not identity.may_write:
        return Role.VIEWER
    return Role.GUEST if identity.sees_own_past else Role.MACHINE


def check_frame(identity: Identity, kind: FrameType, message: Message) -> None:
    """Refuse a role that the frame's row lacks. For those who may not see the past, it does not exist."""
    roles = METASERVER_FRAMES[kind]
    if role_of(identity) in roles:
        return
    if roles == WRITERS:
        check_writer(identity)
    check_past(identity, getattr(message, "space", identity.space), _ABOUT.get(kind, "folder"))
    raise Denied(Code.FORBIDDEN, "only an owner of the space can remove files from its past")
