"""A real PostgreSQL on the virtual clock.

The simulation stands still until PostgreSQL has answered a statement, or waits for the lock of another connection. So
real time decides nothing.
"""

import asyncio
import contextlib
import select
import socket
import struct
import time

import asyncpg

from cloudverge_metaserver.app import prepare_database
from tests.fixtures.postgres import USER
from tests.simulation.world import clock

CLUSTER = "c" * 32
LATENCY_S = 0.0003
RESOLUTION_US = 10_000  # each new time is one more statement
LOOK_S = 0.02  # of real time, between two looks whether a statement waits for a lock
READY, COPY_IN, COPY_DATA, FLUSH = b"Z", b"G", b"d", b"H\0\0\0\4"
ENDS_OF_A_DESCRIPTION = (b"T", b"n", b"E")

# A sequence has the time, because its changes are visible within transactions.
_VIRTUAL = f"""
    create sequence public.virtual_us;
    select setval('public.virtual_us', {clock.EPOCH_S}000000);
    alter function pg_catalog.now rename to real_now;
    alter function pg_catalog.clock_timestamp rename to real_clock_timestamp;
    alter function pg_catalog.pg_postmaster_start_time rename to real_start_time;
    alter function pg_catalog.pg_terminate_backend rename to real_terminate_backend;
    alter function pg_catalog.pg_current_snapshot rename to real_snapshot;  -- it shows the commits of other runs
    create function pg_catalog.pg_current_snapshot() returns pg_snapshot language sql return '1:1:'::pg_snapshot;
    create function pg_catalog.clock_timestamp() returns timestamptz language sql
        return to_timestamp(pg_sequence_last_value('public.virtual_us') / 1e6::float8);
    create function pg_catalog.now() returns timestamptz language plpgsql stable
        as 'begin return pg_catalog.clock_timestamp(); end';
    create function pg_catalog.pg_postmaster_start_time() returns timestamptz language sql stable
        return to_timestamp({clock.EPOCH_S});
    create function pg_catalog.pg_terminate_backend(pid integer) returns boolean language sql
        return real_terminate_backend(pid, 60000);
"""
_RECORD_WRITES = """
    create table public.written (name text);
    create function public.record_write() returns trigger language plpgsql
        as 'begin insert into public.written values (tg_table_name); return null; end';
    do $$ declare name text; begin
        for name in select tablename from pg_tables where schemaname = 'meta' loop
            execute format('create or replace trigger record_write after insert or update or delete on meta.%I
                for each row execute function public.record_write()', name);
        end loop;
    end $$
"""


async def prepare(dsn):
    """Fill the template of all runs."""
    connection = await asyncpg.connect(dsn)
    await connection.execute(_VIRTUAL)
    await connection.close()
    await prepare_database(dsn, CLUSTER)


class _Backend:
    """A blocking connection, which knows where PostgreSQL's messages end."""

    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(path)
        self._rest = b""

    def messages(self):
        """The next whole ones; None at the end of the connection."""
        try:
            data = self.socket.recv(1 << 17)
        except ConnectionError:
            return None
        found, rest, at = [], self._rest + data, 0
        while at + 5 <= len(rest) and (end := at + 1 + int.from_bytes(rest[at + 1 : at + 5])) <= len(rest):
            found.append(rest[at:end])
            at = end
        self._rest = rest[at:]
        return found if data else None


class Database:
    """``path``: the Unix socket of the server."""

    def __init__(self, path, name):
        self.path, self.name = path, name
        self.waiting = {}  # the connections that expect an answer
        self._time_us = 0
        self.statements = 0
        self._own = _Backend(path)
        startup = f"user\0{USER}\0database\0{name}\0synchronous_commit\0off\0\0".encode()
        self._exchange(struct.pack("!II", len(startup) + 8, 3 << 16) + startup)

    def _exchange(self, request):
        self._own.socket.sendall(request)
        found = []
        while not found or not found[-1].startswith(READY):
            found += self._own.messages()
        assert not any(each.startswith(b"E") for each in found), found
        return found

    def has_rows(self, query):
        request = b"Q" + struct.pack("!I", len(query) + 5) + query.encode() + b"\0"
        return any(each.startswith(b"D") for each in self._exchange(request))

    def record_writes(self):
        """From now on, each changed row of the metaserver adds the name of its table to ``public.written``."""
        self.has_rows(_RECORD_WRITES)

    def set_time(self):
        if (now_us := time.time_ns() // 1000) >= self._time_us + RESOLUTION_US:
            self._time_us = now_us
            self.has_rows(f"select setval('public.virtual_us', {now_us})")

    def is_blocked(self, pid):
        return self.has_rows(f"select unnest(pg_blocking_pids({pid}))")

    def settle(self):
        """Take all answers that can come now. Each can have released a lock."""
        while any(each.take_answer() for each in reversed(list(self.waiting))):
            pass


class DatabaseSocket(asyncio.Transport):
    """The transport of one connection of asyncpg."""

    def __init__(self, database, process, protocol):
        self._backend = _Backend(database.path)
        super().__init__({"socket": self._backend.socket})
        self._database, self._process, self._protocol = database, process, protocol
        self._answer, self._ends, self._pid = [], (READY,), 0
        self._is_closed = self._is_blocked = False
        process.resources[self] = None

    def write(self, data):
        if self._is_closed:
            return
        self._database.set_time()
        with contextlib.suppress(ConnectionError):
            self._backend.socket.sendall(data)
        if bytes(data[:1]) == COPY_DATA:
            return
        self._ends = ENDS_OF_A_DESCRIPTION if bytes(data[-5:]) == FLUSH else (READY, COPY_IN)
        self._database.waiting[self] = None
        self._database.settle()

    def take_answer(self):
        """Returns False if the statement waits for a lock."""
        while not self._answer or not self._answer[-1].startswith(self._ends):
            if not select.select([self._backend.socket], [], [], 0 if self._is_blocked else LOOK_S)[0]:
                self._is_blocked = self._database.is_blocked(self._pid)
                if self._is_blocked:
                    return False
            elif (messages := self._backend.messages()) is None:
                return self._ended()
            else:
                self._answer += messages
        if not self._pid:
            self._pid = next(int.from_bytes(each[5:9]) for each in self._answer if each.startswith(b"K"))
        self._database.statements += self._answer[-1].startswith(READY)
        self._process.call_later(LATENCY_S, self._deliver, b"".join(self._answer))
        self._answer, self._is_blocked = [], False
        del self._database.waiting[self]
        return True

    def _deliver(self, data):
        if not self._is_closed:
            self._protocol.data_received(data)

    def _ended(self):
        self._is_closed = True
        del self._database.waiting[self], self._process.resources[self]
        self._backend.socket.close()
        self._process.call_soon(self._protocol.connection_lost, None)
        return True

    def close(self):
        """PostgreSQL closes its end only when it has released all locks."""
        if not self._is_closed:
            self._is_closed, self._ends = True, ()
            self._backend.socket.shutdown(socket.SHUT_WR)
            self._database.waiting[self] = None
            self._database.settle()

    abort = close

    def is_closing(self):
        return self._is_closed
