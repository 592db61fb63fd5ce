"""Checks a token that is not that of the running mount. Without this, the id of a volume would be enough to get it."""

from pathlib import Path

import trio

from cloudverge_client.account.authserver import AuthClient, Ticket
from cloudverge_client.account.target import Target, locate
from cloudverge_mount.process.runningmounts import MountRecord
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, make_error
from cloudverge_protocol.ids import ROOT_INODE


async def _ticket(folder: Path, token: str) -> Ticket:
    server, ca = (folder / "server").read_text().strip(), folder / "ca.pem"
    endpoints = locate(Target(None, server, ca=ca if ca.read_text().strip() else None))
    async with AuthClient(endpoints.auth_url, endpoints.tls()) as auth:
        return await auth.machine_ticket(token)


def check_token(mount: MountRecord, token: str) -> None:
    """Raise CloudVergeError unless the token may read and change the whole space of this mount.

    The mount's own server is asked. The caller's can be that of another cluster, whose spaces have the same numbers.
    """
    try:
        ticket = trio.run(_ticket, Path(mount.cache_dir).parent, token)
    except CloudVergeError as error:
        problem = f"the volume is mounted with another token, and this one was not accepted: {error.message}"
        raise make_error(error.code, problem) from None
    if ticket.space != mount.space_id or ticket.root not in (None, ROOT_INODE) or ticket.role == "reader":
        raise Denied(
            Code.FORBIDDEN,
            "the volume is mounted with another token, and this one may not change all of it: "
            "correct the Secret, or stop all pods of this volume on the node",
        )
