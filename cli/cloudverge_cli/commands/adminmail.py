"""``cv admin mail``: the SMTP server through which a cluster sends mail."""

import ssl
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

import typer

from cloudverge_cli.commands import prompts
from cloudverge_cli.commands.flags import AsJson, Cluster, PasswordStdin, Server, User, wish_of
from cloudverge_cli.commands.proving import proved
from cloudverge_cli.commands.tables import say, show_json
from cloudverge_cli.commands.terminal import clean
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import Body, People
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.typed import pem_of

mail = typer.Typer(help="Send invitations, notices, reset links and alerts by mail.", no_args_is_help=True)


class Security(StrEnum):
    """How the connection is encrypted."""

    STARTTLS = "starttls"
    TLS = "tls"
    NONE = "none"


PORTS: Final = {Security.STARTTLS: 587, Security.TLS: 465, Security.NONE: 25}

Host = Annotated[
    str, typer.Argument(metavar="HOST[:PORT]", help="The SMTP server, such as smtp.example.org.")
]
Sender = Annotated[str, typer.Option("--from", metavar="ADDRESS", help="The sender of all messages.")]
To = Annotated[
    str,
    typer.Option(
        "--to", metavar="ADDRESS", help="Your own address, if your account has none yet.", show_default=False
    ),
]
Login = Annotated[
    str,
    typer.Option(
        "--login",
        metavar="NAME",
        help="The name at the SMTP server (default: the sender).",
        show_default=False,
    ),
]
SecretFile = Annotated[
    Path | None,
    typer.Option("--secret-file", metavar="FILE", help="File with the password at the SMTP server."),
]
Encryption = Annotated[
    Security | None,
    typer.Option(
        "--security", metavar="KIND", help="starttls, tls or none (default: tls on port 465, else starttls)."
    ),
]
Ca = Annotated[
    Path | None,
    typer.Option("--ca", metavar="FILE", help="Verify the SMTP server with this certificate authority."),
]


def server_in(text: str, security: Security | None) -> Body:
    """Host, port and security. Raises Refused."""
    wrong = Refused(Code.INVALID, "give the mail server as HOST or HOST:PORT, such as smtp.example.org:587")
    try:
        parts = urlsplit(f"//{text.strip()}")
        port = parts.port
    except ValueError:
        raise wrong from None
    if not parts.hostname or parts.path or parts.username:
        raise wrong
    security = security or (Security.TLS if port == PORTS[Security.TLS] else Security.STARTTLS)
    return {"host": parts.hostname, "port": port or PORTS[security], "security": security.value}


def _ca_in(file: Path) -> str:
    try:
        pem = pem_of(file.read_bytes()).decode()
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except (OSError, ValueError) as error:
        raise Refused(
            Code.INVALID, f"no certificate can be read from {file} ({error}): give a PEM file"
        ) from None
    return pem


async def _tell(people: People) -> None:
    told, own = await people.mail.settings(), await people.mail.email()
    if not told.host:
        typer.echo("mail is off: cv admin mail set turns it on")
        return
    login = f", as {told.login}" if told.login else ""
    typer.echo(clean(f"server: {told.host}:{told.port}, security {told.security}{login}"))
    typer.echo(clean(f"sender: {told.sender}"))
    typer.echo(clean(f"links begin with: {told.url}"))
    if told.trouble:
        typer.echo(clean(f"the last message failed: {told.trouble}"))
    if urlsplit(told.url).hostname in ("localhost", "127.0.0.1", "::1"):
        say("warning: these links work only on the server itself: set its address with cv up --url")
    if own.pending:
        say(f"to get alerts at {own.pending}, open the link in the message that was sent there")
    elif not own.address:
        say(f"to get alerts, add your address at {told.url}/email")


@mail.command("set")
def set_server(
    host: Host,
    sender: Sender,
    to: To = "",
    login: Login = "",
    secret_file: SecretFile = None,
    security: Encryption = None,
    ca: Ca = None,
    password_stdin: PasswordStdin = False,
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
) -> None:
    """Set the SMTP server. Nothing changes unless it takes a test message for you."""
    if login and not secret_file:
        raise Refused(Code.INVALID, "--login needs its password: give that with --secret-file")
    body = server_in(host, security) | {
        "sender": sender,
        "to": to or None,
        "ca": _ca_in(ca) if ca else "",
    }
    if secret_file:
        body |= {"login": login or sender, "password": prompts.secret_in(secret_file, "SMTP password")}

    async def ask(people: People) -> None:
        await proved(people, lambda: people.mail.set_server(body), from_stdin=password_stdin)
        typer.echo(clean(f"a test message was sent to {to or (await people.mail.email()).address}"))
        await _tell(people)

    run(wish_of(server, cluster, user), ask)


@mail.command("show")
def show_server(
    server: Server = "", cluster: Cluster = None, user: User = "", as_json: AsJson = False
) -> None:
    """Show the SMTP server, and whether the last message has failed."""

    async def as_one_value(people: People) -> None:
        show_json(await people.mail.settings())

    run(wish_of(server, cluster, user), as_one_value if as_json else _tell)


@mail.command("test")
def send_test(server: Server = "", cluster: Cluster = None, user: User = "") -> None:
    """Send a test message to your confirmed address."""

    async def ask(people: People) -> None:
        await people.mail.send_test()
        typer.echo(clean(f"a test message was sent to {(await people.mail.email()).address}"))

    run(wish_of(server, cluster, user), ask)


@mail.command("off")
def switch_off(
    password_stdin: PasswordStdin = False, server: Server = "", cluster: Cluster = None, user: User = ""
) -> None:
    """Stop sending mail. The users' addresses stay, and notices still appear on the page."""

    async def ask(people: People) -> None:
        await proved(people, people.mail.switch_off, from_stdin=password_stdin)
        typer.echo("mail is off")

    run(wish_of(server, cluster, user), ask)
