"""The process cloudverge-web."""

import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog
import trio
from hypercorn.trio import serve as serve_http
from pydantic import Field

from cloudverge_mount.account.authserver import AuthClient, Ticket
from cloudverge_mount.account.clusteraddress import Endpoints, remote
from cloudverge_mount.process import memory
from cloudverge_mount.process.openspace import patiently, sole_error
from cloudverge_protocol.errors import CloudVergeError, file_error
from cloudverge_web.app import App, make_app
from cloudverge_web.connections import Listener
from cloudverge_web.contenttags import Cutoffs
from cloudverge_web.devices import Devices
from cloudverge_web.sharenames import ShareNames
from cloudverge_web.spaces import Spaces
from cloudverge_web.thumbnails import Thumbnails
from cloudverge_web.uploadlinks import UploadLinks
from cloudverge_wire.arguments import ServerSettings, parse, settings_config
from cloudverge_wire.jointoken import read_join_token
from cloudverge_wire.listen import bracketed, open_listener
from cloudverge_wire.logging import set_up_logging
from cloudverge_wire.process import Endpoints as Ready
from cloudverge_wire.process import raise_file_limit, write_ready_file

EXPIRE_EVERY_S: Final = 600.0

log = structlog.get_logger("cloudverge.web")


class WebSettings(ServerSettings):
    """Serve files to browsers and apps."""

    model_config = settings_config("web")

    data_dir: Path = Field(description="folder for sign-ins, journals and caches")
    auth_url: str = Field(description="URL of the auth server")
    join_token_file: Path | None = Field(
        None, description="file (0600) with the join token of the cluster's servers"
    )


async def serve(settings: WebSettings) -> None:
    """Serve until a signal comes."""
    base = remote(settings.auth_url, None, settings.tls_ca)
    listener = open_listener(
        settings.host, settings.port, tls=settings.tls is not None, insecure=settings.insecure
    )
    scheme, port = "https" if settings.tls else "http", listener.getsockname()[1]
    proof = read_join_token(settings.join_token_file) if settings.join_token_file else ""

    def locate(ticket: Ticket) -> Endpoints:
        found = remote(settings.auth_url, ticket.metaserver or None, settings.tls_ca)
        return replace(found, metaserver_url=ticket.metaserver_url)

    async with AuthClient(base.auth_url, base.tls()) as auth, trio.open_nursery() as nursery:
        cluster = (await patiently(auth.keys)).cluster
        devices = Devices(settings.data_dir / "devices", auth, base, cluster, proof)
        cutoffs = Cutoffs(settings.data_dir / "tags", was_used=(settings.data_dir / "devices").exists())
        spaces = Spaces(settings.data_dir / "spaces", cluster, locate, devices.of_user, cutoffs)
        await nursery.start(spaces.run)
        nursery.start_soon(memory.trim_now_and_then)
        upload_links = UploadLinks(settings.data_dir / "upload-links", auth, cluster)
        thumbnails = Thumbnails(settings.data_dir / "thumbnails")
        names, is_secure = ShareNames(settings.data_dir / "share-names"), settings.tls is not None
        app = make_app(devices, spaces, upload_links, thumbnails, is_secure=is_secure, share_names=names)
        nursery.start_soon(_expire, app)
        stop = trio.Event()
        nursery.start_soon(_wait_for_signal, stop)
        config = Listener(listener, settings.tls)
        async with trio.open_nursery() as server:
            await server.start(lambda task_status: serve_http(
                app.serve, config,  # type: ignore[arg-type]  # Hypercorn names the same messages differently
                shutdown_trigger=stop.wait, task_status=task_status, mode="asgi"
            ))  # fmt: skip
            url = f"{scheme}://{bracketed(settings.host)}:{port}"
            if settings.ready_file is not None:
                write_ready_file(settings.ready_file, Ready(url))
            log.info("ready", http=url)
        if settings.ready_file is not None:
            settings.ready_file.unlink(missing_ok=True)
        await thumbnails.aclose()
        await spaces.close()
        nursery.cancel_scope.cancel()


async def _expire(app: App) -> None:
    while True:
        await trio.sleep(EXPIRE_EVERY_S)
        try:
            await app.expire()
        except Exception:
            log.exception("old uploads and sign-ins could not be removed")


async def _wait_for_signal(stop: trio.Event) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            break
    stop.set()  # the next signal ends the process at once


def main() -> None:
    """The console script."""
    settings = parse(WebSettings)
    set_up_logging("web")
    raise_file_limit()
    memory.tune_allocator()
    try:
        trio.run(serve, settings)
    except Exception as group:
        error = sole_error(group)
        if not isinstance(error, CloudVergeError | OSError):
            raise
        why = error.message if isinstance(error, CloudVergeError) else file_error(error).message
        sys.exit(f"cloudverge-web: {why}")


if __name__ == "__main__":
    main()
