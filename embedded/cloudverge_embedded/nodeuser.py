"""Under root, a storage node runs as the user ``cloudverge-store``, which has the node's folder meanwhile.

A metaserver runs as ``cloudverge``, so that a storage node on the same machine cannot read its secrets.
"""

import os
import shlex
from typing import NamedTuple

from cloudverge_host.nodefolder import NodeFolder
from cloudverge_protocol.errors import Refused
from cloudverge_wire.handover import OF_NODE, offer
from cloudverge_wire.reach import able_user
from cloudverge_wire.serviceusers import CORE, STORE
from cloudverge_wire.unprivileged import command_as, environment_for


class Start(NamedTuple):
    """How to start the chunkserver. ``as_root``: why it cannot leave root; "": it does, or we are not root."""

    command: list[str]
    environment: dict[str, str]
    as_root: str = ""


def start_for(place: NodeFolder, command: list[str], *, is_metaserver: bool = False) -> Start:
    """Call this last: afterwards the folder may belong to the server. Raises Unavailable."""
    if os.geteuid() != 0:
        return Start(command, dict(os.environ))
    name, server, noun = (
        (CORE, "metaserver", "metaserver") if is_metaserver else (STORE, "chunkserver", "storage node")
    )
    try:
        user = able_user(name, place.root.resolve().parent)
        offer(place.root, user)
    except Refused as obstacle:
        again = f"Then run cv down --dir {shlex.quote(str(place.root))} and cv join"
        return Start(command, dict(os.environ), f"the {noun} runs as root: {obstacle.message}. {again}")
    return Start(command_as(user, place.root, OF_NODE, command), environment_for(server, os.environ))
