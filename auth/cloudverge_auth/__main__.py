"""The process cloudverge-auth."""

from cloudverge_protocol.loading import load_server

if __name__ == "__main__":
    load_server("cloudverge_auth.__main__")  # this call performs the imports below

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cloudverge_auth.app import make_app
from cloudverge_auth.mail.health import Probe
from cloudverge_auth.mail.rounds import Rounds
from cloudverge_auth.passwords import Passwords
from cloudverge_auth.services import Services, open_services
from cloudverge_auth.settings import AuthSettings
from cloudverge_wire.arguments import parse
from cloudverge_wire.clusterid import end_with_history
from cloudverge_wire.databasedisk import DatabaseDisk
from cloudverge_wire.httpserve import serve_http
from cloudverge_wire.listen import check_listener
from cloudverge_wire.process import Endpoints, run


@asynccontextmanager
async def serve(settings: AuthSettings) -> AsyncIterator[Endpoints]:
    """Serve auth's HTTP while the context lasts."""
    check_listener(settings.host, tls=settings.tls is not None, insecure=settings.insecure)
    async with open_services(settings, Passwords(settings.hashing_threads)) as services:
        server = await serve_http(
            make_app(services, DatabaseDisk(settings.database_dir, settings.database_wal_mb)),
            settings.host,
            settings.port,
            tls=settings.tls,
            insecure=settings.insecure,
            join_token=services.join_token,
        )
        watching = asyncio.create_task(end_with_history(services.history_ended))
        mailing = asyncio.create_task(_mail_rounds(services).run())
        try:
            yield Endpoints(http=server.url)
        finally:
            watching.cancel()
            mailing.cancel()
            services.changes.close()
            await server.close()


def _mail_rounds(services: Services) -> Rounds:
    probe = Probe(services.metaserver_urls, services.join_token, services.ca_pem)
    return Rounds(services.mailer, services.reset_requests, probe, services.changes)


def main() -> None:
    """The console script."""
    raise SystemExit(run("auth", parse(AuthSettings), serve))


if __name__ == "__main__":
    main()
