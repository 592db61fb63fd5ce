"""Finds the cluster and the identity for a mount, and makes the record by which commands find the mount.

A user's credentials are in the user's profile. For a cluster on this machine they can also be in its folder, and a
missing account is created there. A machine has a token instead of credentials.
"""

import dataclasses
import os
import socket
from pathlib import Path

from msgspec.structs import replace

from cloudverge_mount.account.authserver import AuthClient, Ticket
from cloudverge_mount.account.choice import same_form
from cloudverge_mount.account.clusteraddress import Endpoints, load_cluster, remote
from cloudverge_mount.account.credentials import Credentials, no_such_user, user_name
from cloudverge_mount.account.identity import Identity, MachineIdentity, TicketKeeper
from cloudverge_mount.account.profiles import Profiles
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.runningmounts import MountRecord, start_time
from cloudverge_mount.process.statefolders import cache_root
from cloudverge_protocol.errors import Unavailable


def locate(config: MountConfig, ticket: Ticket | None = None) -> Endpoints:
    """The current addresses of the cluster. For a cluster on another machine, ``ticket`` names the metaserver."""
    if config.server_url is not None:
        told = config.metaserver or (ticket.metaserver if ticket else "") or None
        there = remote(config.server_url, told, config.ca, config.ca_pem)
        return dataclasses.replace(there, metaserver_url=ticket.metaserver_url) if ticket else there
    assert config.cluster_folder is not None
    return load_cluster(config.cluster_folder)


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
    """The identity of this mount, from a machine's token or from the credentials on disk."""
    if config.machine_token:
        return MachineIdentity(auth, config.machine_token, cluster=cluster)
    folder = config.cluster_folder
    user, file = (profiles or Profiles()).account(cluster, config.user, folder)
    return Identity(
        auth,
        file,
        cluster=cluster,
        user=user,
        device=socket.gethostname(),
        space=config.space,
        grant=config.grant,
        new=_as_kept(config, cluster, user),
        may_sign_up=folder is not None,
        invitation=_first_invitation(folder),
        successor=(profiles or Profiles()).file(cluster, user),
    )


def _first_invitation(folder: Path | None) -> str:
    """The one-time invitation for the owner of a cluster's folder, for clusters where sign-up needs one."""
    try:
        return (folder / "secrets" / "admin-invitation").read_text().strip() if folder else ""
    except OSError:
        return ""


def _as_kept(config: MountConfig, cluster: str, user: str) -> Credentials:
    """The new profile, with its server and CA. Credentials in a cluster's folder do not need these."""
    new = Credentials(cluster, user)
    if config.server_url is None:
        return new
    return replace(
        new, server=same_form(config.server_url), ca=config.ca.read_text() if config.ca else config.ca_pem
    )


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
