"""Finds the cluster and the identity for a mount, and makes the record by which commands find the mount."""

import os
from pathlib import Path

from cloudverge_client.account import target
from cloudverge_client.account.authserver import AuthClient, Ticket
from cloudverge_client.account.choice import same_form
from cloudverge_client.account.clusteraddress import Endpoints, load_cluster
from cloudverge_client.account.credentials import no_such_user, user_name
from cloudverge_client.account.identity import TicketKeeper
from cloudverge_client.account.profiles import Profiles
from cloudverge_host.processes import start_time
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.runningmounts import MountRecord
from cloudverge_mount.process.statefolders import cache_root
from cloudverge_protocol.errors import Unavailable


def locate(config: MountConfig, ticket: Ticket | None = None) -> Endpoints:
    """``target.locate`` for a mount."""
    return target.locate(config.target, ticket)


def check_user(folder: Path, user: str, profiles: Profiles | None = None) -> None:
    """Refuse an unknown user before a cluster is started in ``folder``. Raises Refused(NOT_FOUND)."""
    try:
        cluster = load_cluster(folder).cluster
    except Unavailable:  # the cluster does not exist yet: only its owner can mount it
        if user not in ("", user_name()):
            raise no_such_user(user, folder) from None
    else:
        (profiles or Profiles()).account(cluster, user, folder)


def make_identity(
    config: MountConfig, cluster: str, auth: AuthClient, profiles: Profiles | None = None
) -> TicketKeeper:
    """``target.make_identity`` for a mount."""
    return target.make_identity(config.target, cluster, auth, profiles)


def record_of(
    config: MountConfig, user: str, ticket: Ticket, space_name: str, cache: Path, control: Path
) -> MountRecord:
    """The record by which commands find this mount and the account for its files."""
    pid = os.getpid()
    return MountRecord(
        str(config.mountpoint),
        pid,
        start_time(pid),
        space_name,
        str(cache),
        str(control),
        server_url=same_form(config.server_url or ""),
        cluster_folder=str(config.cluster_folder or ""),
        profile_user=config.user,
        user=user,
        space_id=ticket.space,
        grant=ticket.grant or None,
        machine=bool(config.machine_token),
        arguments=config.arguments(),
        cache_root=str(cache_root()),
    )
