"""Creates and connects all parts of a metaserver.

Start: connect to the database (with retries), wait until no other metaserver is active, migrate the database, read the
ids and keys of the cluster, then listen. A process that is killed leaves nothing behind except database transactions,
which PostgreSQL ends.
"""

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final

import stamina
import structlog
from starlette.types import ASGIApp

from cloudverge_metaserver.access import ownkeys
from cloudverge_metaserver.access.authserver import Authority
from cloudverge_metaserver.access.keys import PublishedKeys
from cloudverge_metaserver.access.ownkeys import KeySet, OwnKeys, load_keys
from cloudverge_metaserver.access.revocations import POLL_S, Revocations
from cloudverge_metaserver.access.sessions import Sessions
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.api.frameport import FRAME_BYTES, USER_BYTES, FrameRoutes, caller_of
from cloudverge_metaserver.api.routes import ForPeople, LinksOnly, make_app
from cloudverge_metaserver.audit.reader import AuditLog
from cloudverge_metaserver.audit.recorder import Auditor
from cloudverge_metaserver.chunks.allocate import Chunks
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.activelock import ActiveLock
from cloudverge_metaserver.database.continuity import MARK_EVERY_S, Continuity
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.restored import RAISE_COUNTERS
from cloudverge_metaserver.leasing.requests import Leasing
from cloudverge_metaserver.namespace import nameindex
from cloudverge_metaserver.namespace.changedby import DeviceChanges
from cloudverge_metaserver.namespace.finding import Finding
from cloudverge_metaserver.namespace.nameindex import NameIndex
from cloudverge_metaserver.namespace.past import History
from cloudverge_metaserver.namespace.paths import Paths
from cloudverge_metaserver.namespace.read import Reading
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.publiclinks.filereader import Contents
from cloudverge_metaserver.publiclinks.gateway import LinkGateway
from cloudverge_metaserver.settings import MetaSettings
from cloudverge_metaserver.upkeep import bucketjob, copycount, inventory
from cloudverge_metaserver.upkeep.bucketcalls import Calls
from cloudverge_metaserver.upkeep.cleaning import Cleaning
from cloudverge_metaserver.upkeep.consistency import Consistency
from cloudverge_metaserver.upkeep.damagereports import Suspicions
from cloudverge_metaserver.upkeep.deadchunks import Deletion
from cloudverge_metaserver.upkeep.deletedspaces import Purger
from cloudverge_metaserver.upkeep.filehealth import FileHealth
from cloudverge_metaserver.upkeep.inventory import Inventory
from cloudverge_metaserver.upkeep.jobs import Abandoned, Job
from cloudverge_metaserver.upkeep.movedcopies import LostChunks
from cloudverge_metaserver.upkeep.oplogpruning import Pruner
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_metaserver.upkeep.purging import Purging
from cloudverge_metaserver.upkeep.repair import Repairer
from cloudverge_metaserver.upkeep.revokedtickets import Barring
from cloudverge_metaserver.upkeep.thinning import Thinning
from cloudverge_protocol.errors import CloudVergeError, ProtocolFault, Unavailable
from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.messages import FrameType, Hello, HelloReply, Message
from cloudverge_wire.clusterid import ClusterIds, ensure_cluster, enter_history
from cloudverge_wire.database import connect, database_errors, read_dsn
from cloudverge_wire.frameserver import serve_frames
from cloudverge_wire.httpserve import serve_http
from cloudverge_wire.jointoken import read_join_token
from cloudverge_wire.limits import Callers, Shares
from cloudverge_wire.listen import bracketed, client_tls, server_tls
from cloudverge_wire.marks import MarkFile
from cloudverge_wire.metrics import RequestMeter
from cloudverge_wire.migrate import migrate
from cloudverge_wire.peer import Answer, Peer
from cloudverge_wire.process import Endpoints, write_ready_file

_log = structlog.get_logger("cloudverge.metaserver")

START_WITHIN_S: Final = 60.0
LAST_MARK_WITHIN_S: Final = 2.0
KEYS_TRIES: Final = 10
CLEAN_EVERY_S: Final = 10.0


async def prepare_database(dsn: str, cluster_id: str = "") -> ClusterIds:
    """Migrate the schema and return the cluster's ids; raises Unavailable while the database is away."""
    with database_errors():
        connection = await connect(dsn, timeout=5)
        try:
            ids = await ensure_cluster(connection, cluster_id)
            await migrate(connection, "cloudverge_metaserver", "meta")
            ids = await enter_history(connection, "meta", ids, RAISE_COUNTERS)
        finally:
            await connection.close(timeout=5)
    return ids


async def _prepared(stack: AsyncExitStack, settings: MetaSettings) -> tuple[ActiveLock, ClusterIds, Database]:
    """Wait for PostgreSQL and for the end of another active metaserver, and bring the schema up to date."""
    dsn = read_dsn(settings.dsn_file)
    lock = ActiveLock(dsn, lambda: _report_standby(settings))
    stack.callback(lock.close)
    async for attempt in stamina.retry_context(
        on=Unavailable, attempts=None, timeout=START_WITHIN_S, wait_initial=0.1, wait_max=1.0
    ):
        with attempt:
            await lock.take()
            ids = await prepare_database(dsn, settings.cluster_id)
    database = Database(dsn)
    await database.open()
    stack.push_async_callback(database.close)
    return lock, ids, database


async def _continued(
    stack: AsyncExitStack, settings: MetaSettings, database: Database, ids: ClusterIds
) -> Continuity:
    """Check that the database is no older copy, and write marks until the end."""
    file = MarkFile(settings.mark_file) if settings.mark_file else None
    continuity = Continuity(database, ids.history, file, _stop)
    await continuity.begin()

    async def write_last_mark() -> None:
        with suppress(CloudVergeError, TimeoutError):
            await asyncio.wait_for(continuity.run(), LAST_MARK_WITHIN_S)

    stack.push_async_callback(write_last_mark)
    _keep_running(stack, Job("mark", continuity.run, MARK_EVERY_S).loop)
    return continuity


def _stop() -> None:
    """End this process. Its supervisor starts it again."""
    os.kill(os.getpid(), signal.SIGTERM)


def _keep_running(stack: AsyncExitStack, *works: Callable[[], Coroutine[object, object, None]]) -> None:
    """Start background work. The metaserver does not go on without one of them."""

    def ended(task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and task.exception() is not None:
            _log.critical("background work has failed: this metaserver stops", exc_info=task.exception())
            _stop()

    for work in works:
        task = asyncio.create_task(work())
        task.add_done_callback(ended)
        stack.push_async_callback(_cancelled, task)


def _report_standby(settings: MetaSettings) -> None:
    """A metaserver that stands by has started, for its supervisor. It has no address yet."""
    if settings.ready_file is not None:
        write_ready_file(settings.ready_file, Endpoints(""))


@asynccontextmanager
async def started(settings: MetaSettings) -> AsyncIterator[Endpoints]:
    """A running metaserver."""
    join_token = read_join_token(settings.join_token_file)
    async with AsyncExitStack() as stack:
        lock, ids, database = await _prepared(stack, settings)
        continuity = await _continued(stack, settings, database, ids)
        signing = await load_keys(database)
        as_client = client_tls(settings.tls_ca) if settings.tls_ca else None
        keys = PublishedKeys(settings.auth_url, ids.cluster, database, as_client)
        stack.push_async_callback(keys.close)
        await _first_keys(keys)
        authority = Authority(settings.auth_url, join_token, settings.tls_ca)
        stack.push_async_callback(authority.close)
        revocations = Revocations(authority)
        desk = TicketDesk(signing.signer, ids.cluster)
        servers = Servers(database, settings.lost_after_s, settings.replicas)
        audit = AuditLog(database, Auditor(database, settings.audit_days, authority.replaced))
        links = Links(lambda: _hello(desk, ids), as_client, servers.is_admitted)
        stack.callback(links.close)
        barring = Barring(revocations, database, servers, links, desk)
        keys.check = barring.check
        await _first_revocations(revocations)
        sealer = Sealer(database, links, desk)
        suspicions = Suspicions(database, links, desk, sealer)
        health = FileHealth(database, links, desk, Paths(database), servers)
        cluster = Cluster(
            ids, database, keys, signing.ring, desk, servers, join_token, settings.replicas, suspicions.suspect,
            Consistency(database, Inventory(database, links, desk, servers), audit.check, servers, health),
            revocations.lately, meter=RequestMeter(settings.tls_certificate), certify=authority.certify,
            continuity=continuity, bar=barring.bar_servers,
        )  # fmt: skip
        chunks = Chunks(database, servers, desk)
        leasing, routes = _frame_routes(settings, cluster, chunks, barring)
        revocations.on_raised.append(leasing.revoked)
        routes.committed = continuity.committed
        _add_handlers(routes, database, settings, sealer, suspicions)
        routes.add(FrameType.PURGE, Purging(database, leasing.logged).purge)
        contents = Contents(database, links, desk, suspicions.suspect)
        own_keys = _rotating(stack, cluster, signing, revocations)
        gateway = _gateway(settings, authority, contents, own_keys, revocations, audit)
        people = ForPeople(gateway, Paths(database), audit, health, Finding(database, NameIndex(database)))
        purge = Job("purge", Purger(database, authority, lambda: revocations.deleted).run, 5.0)
        revocations.on_deleted = purge.kick
        jobs = _jobs(settings, cluster, links, sealer, audit)
        jobs.listen_to(routes, suspicions, chunks, cluster)
        works = (keys.run, revocations.run, suspicions.run, purge.loop, lock.run)
        _keep_running(stack, *works, *(job.loop for job in jobs.all))
        endpoints = await _listen(stack, settings, cluster, people, routes)
        stack.callback(leasing.close)  # first of all: the frame port waits for its requests
        yield endpoints


def _rotating(stack: AsyncExitStack, cluster: Cluster, signing: KeySet, revocations: Revocations) -> OwnKeys:
    """Keep our keys and those of auth up to date."""
    own = OwnKeys(cluster.database, signing, lambda: revocations.keys, cluster.use_keys)
    of_auth = Job("auth's keys", lambda: cluster.keys.follow(revocations.keys), POLL_S)
    _keep_running(stack, Job("keys", own.run, ownkeys.EVERY_S).loop, of_auth.loop)
    return own


def _frame_routes(
    settings: MetaSettings, cluster: Cluster, chunks: Chunks, barring: Barring
) -> tuple[Leasing, FrameRoutes]:
    database = cluster.database
    leasing = Leasing(database, settings.lease_s, barring.check)
    cluster.lease_metrics = leasing.meter.text
    sessions = Sessions(database, settings.lease_s, settings.replicas)
    return leasing, FrameRoutes(
        database, sessions, chunks, Reading(database), leasing, barring.check, cluster.meter
    )


def _add_handlers(
    routes: FrameRoutes, database: Database, settings: MetaSettings, sealer: Sealer, suspicions: Suspicions
) -> None:
    """Add the handlers of requests about chunks and about earlier states."""
    routes.add(FrameType.CHUNK_SEAL, sealer.seal_own)
    routes.add(FrameType.DAMAGE, suspicions.report)
    files = PastFiles(database, settings.retention)
    routes.add(FrameType.MOMENTS, History(database).moments)
    routes.add(FrameType.VERSIONS, files.versions)
    routes.add(FrameType.TRASH, files.trash)
    routes.add(FrameType.CHANGED_BY, DeviceChanges(database).find)
    snapshots = Snapshots(database, settings.retention)
    routes.add(FrameType.SNAPSHOT, snapshots.change)
    routes.add(FrameType.RETENTION, snapshots.retention)


@dataclass(frozen=True)
class _Jobs:
    all: tuple[Job, ...]

    def kick(self, *names: str) -> None:
        for job in self.all:
            if job.name in names:
                job.kick()

    def listen_to(
        self, routes: FrameRoutes, suspicions: Suspicions, chunks: Chunks, cluster: Cluster
    ) -> None:
        """Start jobs as soon as there is work for them."""
        routes.sessions_changed = lambda: self.kick("seal", "reap")
        suspicions.found = lambda: self.kick("repair")
        chunks.free_space = self.free_space
        cluster.registered = lambda: self.kick("inventory")

    def free_space(self) -> bool:
        """Free unused space now; returns whether that takes a while."""
        self.kick("thin", "delete", "clean")
        return any(job.is_running for job in self.all if job.name in ("thin", "clean"))


def _gateway(
    settings: MetaSettings,
    authority: Authority,
    contents: Contents,
    cookies: OwnKeys,
    revocations: Revocations,
    audit: AuditLog,
) -> LinkGateway:
    is_secure = bool(settings.tls or settings.links_port)
    return LinkGateway(
        authority, contents, cookies, revocations.ended, audit.auditor.catch_up, secure=is_secure
    )


def _jobs(settings: MetaSettings, cluster: Cluster, links: Links, sealer: Sealer, audit: AuditLog) -> _Jobs:
    database, servers, desk = cluster.database, cluster.servers, cluster.desk
    deletion = Deletion(database, servers, links, desk, settings.delete_grace_s)
    cleaning = Cleaning(database, servers, links, desk, settings.delete_grace_s)
    repairer = Repairer(database, servers, links, desk, sealer, settings.settle_s)
    cluster.repaired_bytes_per_s = repairer.bytes_per_s
    repair = Job("repair", repairer.run, 5.0, database)

    def look_at_all_chunks() -> None:
        repairer.spreading.begin()
        repair.kick()

    copies = Job("copies", copycount.CopyCount(database, look_at_all_chunks).run, copycount.EVERY_S)

    def copies_changed() -> None:
        copies.kick()
        look_at_all_chunks()

    servers.copies_changed = copies_changed
    buckets = bucketjob.BucketJob(
        database, servers, Calls(links, desk), lambda: jobs.kick("repair", "delete")
    )
    jobs = _Jobs(
        (
            Job("seal", Abandoned(database, sealer).run, 2.0),
            Job("reap", Reaper(database).run, 10.0),
            Job("delete", deletion.run, 3.0, database),
            Job("clean", cleaning.run, CLEAN_EVERY_S, database),
            Job("thin", Thinning(database, servers, settings.retention).run, 10.0, database),
            repair,
            copies,
            Job("inventory", Inventory(database, links, desk, servers).run, inventory.EVERY_S, database),
            Job("audit", audit.auditor.run, 1.0),
            Job("names", NameIndex(database).run, nameindex.EVERY_S),
            Job("lost chunks", LostChunks(database, servers, links, desk).run, 3600.0, database),
            Job("buckets", buckets.run, bucketjob.EVERY_S, database),
            Job("prune", Pruner(database).run, 3600.0),
        )
    )
    return jobs


def _hello(desk: TicketDesk, ids: ClusterIds) -> Hello:
    """The HELLO that this server sends to chunkservers."""
    return Hello(PROTOCOL_VERSION, desk.own("metaserver", time.time()), ids.cluster, software="metaserver")


async def _cancelled(task: "asyncio.Task[None]") -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def _first_keys(keys: PublishedKeys) -> None:
    """Load the stored keys, or wait a few seconds for those of auth. Later, keys are fetched when a ticket needs
    them.
    """
    await keys.load()
    for _ in range(KEYS_TRIES):
        if await keys.refresh() or keys.ring.keys:
            return
        await asyncio.sleep(1.0)


async def _first_revocations(revocations: Revocations) -> None:
    """Fetch the revocations from before the start. If auth is away, no ticket can be older than a minute anyway."""
    try:
        await revocations.poll()
    except CloudVergeError as error:
        _log.warning("revocations cannot be fetched from auth", reason=error.message)


async def _listen(
    stack: AsyncExitStack, settings: MetaSettings, cluster: Cluster, people: ForPeople, routes: FrameRoutes
) -> Endpoints:
    async def authenticate(hello: Hello) -> object:
        return await cluster.keys.identify(hello.token)

    def handle(peer: Peer, kind: FrameType, message: Message, body: memoryview) -> Awaitable[Answer]:
        assert peer.hello is not None
        cluster.keys.check_signature(peer.hello.token)
        return routes.handle(peer, kind, message, body)

    def hello_reply() -> HelloReply:
        return HelloReply(
            PROTOCOL_VERSION, cluster.ids.cluster, cluster.ids.history, "metaserver", time.time_ns()
        )

    tls = settings.tls
    frames = await serve_frames(
        settings.host,
        settings.frame_port,
        authenticate=authenticate,
        hello_reply=hello_reply,
        handle=handle,
        ssl=server_tls(tls) if tls else None,
        insecure=settings.insecure,
        shares=Shares(caller_of, USER_BYTES),
        callers=Callers(caller_of),
        frame_bytes=FRAME_BYTES,
        join_token=cluster.join_token,
    )
    stack.push_async_callback(frames.close)
    app = make_app(cluster, people)
    http = await serve_http(
        app, settings.host, settings.port, tls=tls, insecure=settings.insecure, join_token=cluster.join_token
    )
    stack.push_async_callback(http.close)
    if settings.links_port:
        await _listen_for_browsers(stack, settings, app)
    return Endpoints(http.url, f"{bracketed(settings.host)}:{frames.port}")


async def _listen_for_browsers(stack: AsyncExitStack, settings: MetaSettings, app: ASGIApp) -> None:
    """Errors with the certificate or the port for browsers must not stop the server for mounts."""
    tls = settings.links_tls
    host = settings.host if tls else "127.0.0.1"
    try:
        browsers = await serve_http(
            LinksOnly(app), host, settings.links_port, tls=tls, is_behind_proxy=tls is None
        )
    except (ProtocolFault, OSError) as error:
        _log.error("the listener for browsers did not start", port=settings.links_port, why=str(error))
    else:
        stack.push_async_callback(browsers.close)
