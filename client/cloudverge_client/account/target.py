"""What a mount or a program connects to, and as whom: the choice, the addresses, and the identity.

A user's credentials are in the user's profile. For a cluster on this machine they can also be in its folder, and a
missing account is created there. A machine has a token instead of credentials. Nothing here needs a terminal.
"""

import dataclasses
import os
import socket
from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from cloudverge_client.account.authserver import AuthClient, Ticket
from cloudverge_client.account.choice import Wish, same_form
from cloudverge_client.account.client import chosen
from cloudverge_client.account.clusteraddress import Endpoints, load_cluster, pem_in, remote, routed
from cloudverge_client.account.credentials import Credentials, secret_in
from cloudverge_client.account.identity import Identity, MachineIdentity, TicketKeeper
from cloudverge_client.account.profiles import Profiles
from cloudverge_host.clusterfolder import Folder


@dataclass(frozen=True)
class Target:
    """A space or a granted folder. Either ``cluster_folder`` (on this machine) or ``server_url`` is given."""

    cluster_folder: Path | None
    server_url: str | None = None
    metaserver: str | None = None
    ca: Path | None = None
    ca_pem: str = field(default="", repr=False)  # the CA certificate, from the profile or the server
    user: str = ""
    space: str = ""
    grant: int | None = None
    machine_token: str = field(default="", repr=False)  # empty: a user with credentials on disk
    token_file: Path | None = None


def absolute(path: os.PathLike[str] | str | None) -> Path | None:
    """Make the path of an option absolute, so that it keeps its meaning in another working directory."""
    return Path(os.path.abspath(os.path.expanduser(path))) if path else None


def choose_target(
    wish: Wish,
    profiles: Profiles,
    *,
    metaserver: str | None = None,
    ca: Path | None = None,
    space: str = "",
    grant: int | None = None,
    token_file: Path | None = None,
) -> Target:
    """The target for these options. The profiles supply what they leave open. Raises Refused."""
    choice = chosen(wish, profiles)
    return Target(
        cluster_folder=choice.folder,
        server_url=choice.server or None,
        metaserver=metaserver,
        ca=ca,
        ca_pem=choice.profile.ca if choice.profile else "",
        user=choice.user,
        space=space,
        grant=grant,
        machine_token=secret_in(token_file, "token", private=True) if token_file else "",
        token_file=token_file,
    )


def locate(target: Target, ticket: Ticket | None = None, profiles: Profiles | None = None) -> Endpoints:
    """The current addresses of the cluster. For a cluster on another machine, ``ticket`` names the metaserver."""
    if target.server_url is not None:
        told = target.metaserver or (ticket.metaserver if ticket else "") or None
        there = remote(target.server_url, told, target.ca, target.ca_pem)
        one_address = _one_address(target.server_url, ticket, profiles or Profiles())
        there = routed(there, one_address, is_metaserver_given=bool(target.metaserver))
        return dataclasses.replace(there, metaserver_url=ticket.metaserver_url) if ticket else there
    assert target.cluster_folder is not None
    return load_cluster(target.cluster_folder)


def _one_address(server_url: str, ticket: Ticket | None, profiles: Profiles) -> str | None:
    """The cluster's one address in the form that ``routed`` takes, found without a request.

    A ticket that came from auth is preferred, then the profile, then a ticket that was stored on disk (``is_spent``),
    which can be older than the profile.
    """
    if ticket is not None and not ticket.is_spent:
        return ticket.one_address
    known = profiles.one_address_of(same_form(server_url))
    return ticket.one_address if known is None and ticket is not None else known


def make_identity(
    target: Target, cluster: str, auth: AuthClient, profiles: Profiles | None = None
) -> TicketKeeper:
    """The identity, from a machine's token or from the credentials on disk."""
    if target.machine_token:
        return MachineIdentity(auth, target.machine_token, cluster=cluster)
    folder = target.cluster_folder
    user, file = (profiles or Profiles()).account(cluster, target.user, folder)
    return Identity(
        auth,
        file,
        cluster=cluster,
        user=user,
        device=socket.gethostname(),
        space=target.space,
        grant=target.grant,
        new=_as_kept(target, cluster, user),
        may_sign_up=folder is not None,
        invitation=_first_invitation(folder),
        successor=(profiles or Profiles()).file(cluster, user),
    )


def _first_invitation(folder: Path | None) -> str:
    """The one-time invitation for the owner of a cluster's folder, for clusters where sign-up needs one."""
    try:
        return Folder(folder).admin_invitation.read_text().strip() if folder else ""
    except OSError:
        return ""


def _as_kept(target: Target, cluster: str, user: str) -> Credentials:
    """The new profile, with its server and CA. Credentials in a cluster's folder do not need these."""
    new = Credentials(cluster, user)
    if target.server_url is None:
        return new
    return replace(
        new, server=same_form(target.server_url), ca=pem_in(target.ca) if target.ca else target.ca_pem
    )
