"""A server's process is an asyncio loop that can be frozen or killed. One trio task runs the callbacks of all."""

import asyncio
import heapq
import itertools
import math
import random
import sys
import time

import sniffio
import trio

from tests.simulation.world import clock


class Scheduler:
    """Runs callbacks in the order of their times, and of their arrival."""

    def __init__(self):
        self._due, self._numbers = [], itertools.count()
        self._asleep = trio.CancelScope()

    def after(self, delay_s, callback, *arguments):
        at = clock.now() + delay_s
        heapq.heappush(self._due, (at, next(self._numbers), callback, arguments))
        if at < self._asleep.deadline:
            self._asleep.deadline = at

    async def run(self):
        while True:
            while self._due and (self._due[0][0] <= clock.now() or clock.skip_to(self._due[0][0])):
                _, _, callback, arguments = heapq.heappop(self._due)
                callback(*arguments)
                clock.spend(clock.STEP_S / 10)
            with trio.move_on_at(self._due[0][0] if self._due else math.inf) as self._asleep:
                await trio.sleep_forever()


class Process(asyncio.BaseEventLoop):
    """``connect(process, port, protocol)`` returns a transport. ``resources`` are aborted by a kill."""

    def __init__(self, name, scheduler, connect):
        super().__init__()
        self.name, self._scheduler, self._connect = name, scheduler, connect
        self.is_frozen = self.is_dead = False
        self.resources = {}
        self._parked = []
        self.timers = 0  # that have run

    def freeze(self):
        self.is_frozen = True

    def thaw(self):
        self.is_frozen, parked, self._parked = False, self._parked, []
        for handle in parked:
            self._scheduler.after(0, self._run, handle)

    def kill(self):
        self.is_dead = True
        self._remains = asyncio.all_tasks(self)  # the garbage collector would run their ``finally`` blocks
        for resource in list(self.resources):
            resource.abort()

    def _run(self, handle):
        if self.is_frozen or self.is_dead:
            self._parked.append(handle)
        elif not handle.cancelled():
            self.timers += isinstance(handle, asyncio.TimerHandle)
            hooks = sys.get_asyncgen_hooks()
            sys.set_asyncgen_hooks(None, self._asyncgen_finalizer_hook)
            asyncio._set_running_loop(self)
            sniffio.thread_local.name = "asyncio"
            try:
                handle._run()
            finally:
                sniffio.thread_local.name = "trio"
                asyncio._set_running_loop(None)
                sys.set_asyncgen_hooks(*hooks)

    def time(self):
        return time.monotonic()

    def call_soon(self, callback, *arguments, context=None):
        handle = asyncio.Handle(callback, arguments, self, context)
        self._scheduler.after(0, self._run, handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when, callback, *arguments, context=None):
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        self._scheduler.after(max(clock.STEP_S, when - self.time()), self._run, handle)
        return handle

    def run_in_executor(self, executor, function, *arguments):
        async def later():
            await asyncio.sleep(random.uniform(0, clock.THREAD_S))
            return function(*arguments)

        return self.create_task(later())

    async def create_connection(self, make_protocol, host, port, **options):
        protocol = make_protocol()
        transport = self._connect(self, port, protocol)
        protocol.connection_made(transport)
        return transport, protocol
