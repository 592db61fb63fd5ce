"""``cv devices``: lists the devices that a user has signed in from, and revokes one."""

from typing import Annotated

import typer

from cloudverge_cli.commands.flags import AsJson, Cluster, Server, User, Yes, wish_of
from cloudverge_cli.commands.prompts import approve
from cloudverge_cli.commands.tables import show
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.units import show_when

devices = typer.Typer(help="List or revoke the devices that you signed in from.")


@devices.callback(invoke_without_command=True)
def list_devices(
    context: typer.Context,
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    as_json: AsJson = False,
) -> None:
    """List the devices you signed in from, with their last use."""
    if context.invoked_subcommand is not None:
        context.obj = wish_of(server, cluster, user)
        return

    async def ask(people: People) -> None:
        columns = {
            "ID": lambda device: device.id,
            "DEVICE": lambda device: device.name + (" (this one)" if device.current else ""),
            "SINCE": lambda device: show_when(device.created_at),
            "LAST USE": lambda device: show_when(device.seen_at),
        }
        show(await people.devices(), columns, as_json=as_json, none="there are no devices")

    run(wish_of(server, cluster, user), ask)


@devices.command("revoke")
def revoke_device(
    context: typer.Context,
    device: Annotated[int, typer.Argument(metavar="ID", min=1, help="Its number in cv devices.")],
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    yes: Yes = False,
) -> None:
    """Sign a device out for ever. Its mounts lose access at once."""

    async def ask(people: People) -> None:
        if any(each.current and each.id == device for each in await people.devices()):
            approve(
                f"Device {device} is the one you are using: it is signed out, and its mounts end.", yes=yes
            )
        await people.revoke_device(device)
        typer.echo(f"device {device} is revoked")

    said = wish_of(server, cluster, user)
    run(said if said != wish_of("", None, "") else context.obj, ask)
