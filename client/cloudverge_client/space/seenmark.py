"""The file ``mark``: the latest database mark that this cache folder has seen.

The mount presents it with each connection. Servers that were rolled back refuse it, so the device stays offline instead
of mixing two database histories, and the operator learns of the rollback.
"""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from cloudverge_client.account.authserver import Metaserver
from cloudverge_client.account.clusteraddress import Endpoints, split_address
from cloudverge_client.servers.answering import first_answering
from cloudverge_client.servers.connection import Connection
from cloudverge_client.servers.outage import ping
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import UNNAMED_VERSION
from cloudverge_protocol.messages import Hello

MARK: Final = "mark"
ASK_WITHIN_S: Final = 3.0
_BYTES: Final = 256
_FORM: Final = re.compile(rb"[\w.:]+")


class SeenMark:
    """The stored database mark. A file that is missing, damaged or out of date causes no false alarm."""

    def __init__(self, folder: Path) -> None:
        self._path, self.text = folder / MARK, ""
        with suppress(OSError):
            found = _FORM.match(self._path.read_bytes()[:_BYTES])
            self.text = found[0].decode() if found else ""

    def note(self, text: str) -> None:
        """Remember a newer database mark.

        It is written in place, which needs neither free space nor a wait for the disk.
        """
        if text == self.text or len(text) > _BYTES:
            return
        self.text = text
        with suppress(OSError):
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.pwrite(descriptor, text.encode().ljust(_BYTES), 0)
            finally:
                os.close(descriptor)

    async def check_servers(self, endpoints: Endpoints, further: Sequence[Metaserver] = ()) -> None:
        """Raise Unavailable if the servers lack this database mark. Call it after auth has refused a request.

        Servers that were rolled back do not know the sign-ins and spaces that were made after the state to which they
        returned. Their refusal must not be taken for a revocation.
        """

        async def hello() -> Hello:
            # Servers of this version answer only their own version. Later ones answer any.
            return Hello(UNNAMED_VERSION, "", mark=self.text)

        if not self.text:
            return
        refusal = None
        servers = [endpoints.metaserver, *(split_address(each.frames) for each in further)]
        server = await first_answering(servers, lambda each: ping(each, endpoints.tls()))
        with trio.move_on_after(ASK_WITHIN_S):
            async with trio.open_nursery() as nursery:
                try:
                    (await Connection.open(*server, hello, nursery, tls=endpoints.tls())).close()
                except CloudVergeError as error:
                    refusal = error
                nursery.cancel_scope.cancel()
        if refusal is not None and refusal.code == Code.OLDER_STATE:
            raise Unavailable(refusal.code, refusal.message)
