"""Finds the number for ``--grant NAME``. The names are those in the folder ``Shared``."""

from dataclasses import replace

from cloudverge_client.account.authserver import AuthClient
from cloudverge_client.account.identity import Identity
from cloudverge_client.servers.session import STARTING
from cloudverge_client.space import lastsession
from cloudverge_client.space.openspace import briefly
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.identify import locate, make_identity
from cloudverge_mount.process.shares import sharelist
from cloudverge_mount.process.shares.sharelist import Named
from cloudverge_mount.process.statefolders import used_folders
from cloudverge_protocol.errors import Code, Refused, Unavailable


async def with_grant_number(config: MountConfig) -> MountConfig:
    """Without auth, the stored names count. Raises CloudVergeError."""
    if config.machine_token:
        raise Refused(Code.INVALID, "a machine token has its own folder: leave out the grant")
    names, endpoints = _stored(config), locate(config)
    async with AuthClient(endpoints.auth_url, endpoints.tls()) as auth:

        async def ask() -> dict[str, tuple[int, int]]:
            identity = make_identity(config, endpoints.cluster or (await auth.keys()).cluster, auth)
            assert isinstance(identity, Identity)
            return await identity.places()

        try:
            places = await (briefly(ask) if names else STARTING.call(ask))
            # This is also the way to the shares for which the folder "Shared" has no room.
            names = sharelist.settled(names, sharelist.proposals(places, own_space=-1), most=len(places))
        except Unavailable:
            if not names:
                raise
    return replace(config, grant=sharelist.grant_called(config.grant_name, names), grant_name="")


def _stored(config: MountConfig) -> list[Named]:
    """The list of the last mount of the user's own space."""
    folders = used_folders(None)
    last = lastsession.find(replace(config.target, space=""), folders)
    own = (folder for folder in folders if last is not None and lastsession.load(folder) == last)
    return next(map(sharelist.load, own), [])
