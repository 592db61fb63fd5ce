"""``cv volume``: a team space with a quota and a machine token, as a volume for Kubernetes."""

from typing import Annotated, Final
from urllib.parse import urlsplit

import typer

from cloudverge_cli.commands.flags import Cluster, Server, User, wish_of
from cloudverge_cli.commands.manifests import Claim, check_name
from cloudverge_cli.commands.tables import say
from cloudverge_client.account.answers import Space
from cloudverge_client.account.client import chosen, endpoints_of, run
from cloudverge_client.account.clusteraddress import LOOPBACK, pem_in
from cloudverge_client.account.profiles import Profiles
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.typed import NONE, parse_size

volume = typer.Typer(help="Create volumes for Kubernetes.", no_args_is_help=True)

# A pod cannot empty a trash, so a long history would soon exceed its limit, and the volume would refuse writes.
RETENTION: Final = "all=1h,hourly=1d,trash=1d"

Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the space, and of the claim.")]
Size = Annotated[
    str, typer.Option("--size", metavar="SIZE", help="The quota, such as 10G.", show_default=False)
]
Namespace = Annotated[str, typer.Option(metavar="NAME", help="The namespace of the claim and the Secret.")]
Reuse = Annotated[
    bool,
    typer.Option("--reuse", help="Instead of --size: use your team space of this name, with a new token."),
]


@volume.command("create")
def create_volume(
    name: Name,
    size: Size = "",
    namespace: Namespace = "default",
    reuse: Reuse = False,
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
) -> None:
    """Create a team space with a quota and a token, and print the manifests for kubectl apply.

    The output contains the token, which reaches this space and nothing else.
    """
    if bool(size) == reuse:
        raise typer.BadParameter("use either --size for a new volume, or --reuse", param_hint="--size")
    check_name(name)
    check_name(namespace)
    if name.isdecimal():
        raise Refused(Code.INVALID, f"commands would take {name} for the number of a space: add a letter")
    size_bytes = 0 if reuse else parse_size(size, needs_unit=True)
    if not reuse and size_bytes == NONE:
        raise Refused(Code.INVALID, "a volume needs a quota: write a size such as 10G")
    wish = wish_of(server, cluster, user)
    choice = chosen(wish, Profiles())
    endpoints = endpoints_of(choice)
    cluster_id = choice.profile.cluster if choice.profile else endpoints.cluster
    ca = pem_in(endpoints.ca) if endpoints.ca else endpoints.ca_pem

    async def ask(people: People) -> None:
        space = await (_existing(people, name) if reuse else _created(people, name, size_bytes))
        await _shorten_retention(people, space)
        token = await _token(people, space, namespace)
        unique = f"{name}-{cluster_id[:8]}-{space.id}"
        claim = Claim(name, namespace, unique, space.quota_bytes, endpoints.auth_url, ca, token)
        typer.echo(claim.manifests(), nl=False)

    run(wish, ask)
    if urlsplit(endpoints.auth_url).hostname in LOOPBACK:
        say(
            f"only this machine reaches {endpoints.auth_url}: for other nodes, sign in at an address that they reach"
        )


async def _created(people: People, name: str, size_bytes: int) -> Space:
    try:
        return await people.create_space(name, quota_bytes=size_bytes)
    except CloudVergeError as error:
        if error.code == Code.EXISTS:
            raise Refused(
                Code.EXISTS, f"{error.message}: to use it, write --reuse instead of --size"
            ) from None
        raise


async def _existing(people: People, name: str) -> Space:
    """Only by its exact name: the token must not open another space, whose number or name is similar."""
    for space in await people.spaces():
        if (space.name, space.kind, space.role) == (name, "team", "owner"):
            if not space.quota_bytes:
                raise Refused(
                    Code.INVALID, f"{name} has no quota: an administrator sets one with cv admin quota space"
                )
            return space
    raise Refused(Code.NOT_FOUND, f"you own no team space named {name}: create one with --size")


async def _shorten_retention(people: People, space: Space) -> None:
    """A space that has been used keeps its rules, so --reuse deletes nothing."""
    try:
        is_set = await people.set_first_retention(await people.ticket(space.id), RETENTION)
    except CloudVergeError as error:
        raise _half_made(error, space) from None
    if is_set:
        say(f"volume {space.name} keeps deleted files and versions for a day; cv retention changes that")


def _half_made(error: CloudVergeError, space: Space) -> CloudVergeError:
    advice = f"the space exists, but no token was made: cv volume create {space.name} --reuse tries again"
    return type(error)(error.code, f"{error.message}; {advice}")


async def _token(people: People, space: Space, namespace: str) -> str:
    body = {
        "space": space.id,
        "root": ROOT_INODE,
        "path": "/",
        "rw": True,
        "label": f"volume in {namespace}"[:64],
    }
    try:
        made = await people.grant(body)
    except CloudVergeError as error:
        raise _half_made(error, space) from None
    size = size_in_words(space.quota_bytes)
    say(f"volume {space.name} has {size}. Its token is shown only now; cv revoke {made.id} ends it")
    assert made.token
    return made.token
