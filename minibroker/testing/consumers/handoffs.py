"""Makes a crash also end the work that a consumer has handed to a pool, a thread or a task.

A running thread cannot be killed. Just before a crash after an ack, such work is therefore held
back until the consumer acks, or until all clients are idle, which shows that the ack depends on it.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from ..faults import Faults
from ..libraries import APPLICATION_ROLES, Role, callers, module_of, role_of
from ..patches.installer import Function
from ..patches.origins import KIT_THREAD, ConsumerCrashed, Owner, owner_of_thread
from ..waiting.activity import Busy, Scope
from ..waiting.deadline import Deadline
from ..waiting.threads import current_frames

MAX_HOLD = 0.25
"""Seconds after which held work starts even though the clients are still busy."""
POLL_INTERVAL = 0.001
PROCESS_MODULES = ("multiprocessing.", "concurrent.futures.process")
"""The modules whose threads pass work on without `ThreadPoolExecutor.submit`."""
TEST_TOOLS = ("minibroker.testing", "pytest_")
"""The test kit and pytest's plugins, some of which keep a thread for the whole session."""


class Handoffs:
    """The work that one run of a consumer has handed off while a crash is expected. Thread-safe."""

    def __init__(self, run: Owner, faults: Faults) -> None:
        self._run, self._faults = run, faults
        self._gates: list[Future[None]] = []
        """One for each held piece of work. Use it with the broker's lock held."""
        self._is_over = False
        self.discarded = 0
        """The number of held calls and tasks that the crash has kept from starting."""
        self.survivors: dict[object, str] = {}
        """The threads and processes that may have continued the work, each with a description."""

    def of_function(self, function: Function) -> Function:
        """Return a function that calls `function`, unless the run crashes first."""
        gate = self._gate()

        def call(*arguments: Any, **options: Any) -> Any:
            gate.result()
            if self._is_over:
                raise ConsumerCrashed
            return function(*arguments, **options)

        return call

    def of_coroutine(self, work: Any) -> Any:
        """Return a coroutine that awaits `work`, unless the run crashes first."""
        if not inspect.iscoroutine(work) or (gate := self._gate()).done():
            return work
        return self._await_after(gate, work)

    async def _await_after(self, gate: Future[None], work: Coroutine[Any, Any, Any]) -> Any:
        try:
            await asyncio.shield(asyncio.wrap_future(gate))
            if self._is_over:
                raise asyncio.CancelledError
            return await work
        finally:
            work.close()

    def _gate(self) -> Future[None]:
        gate: Future[None] = Future()
        faults = self._faults
        own = Scope(
            Busy.UNACKED, counts=lambda it, _: faults.clients.owner_of(it.connection) is self._run
        )
        with faults.lock:
            if faults._crashes_after_next_ack() and faults._activity.has_deliveries(own):
                self._gates.append(gate)
            else:
                gate.set_result(None)
            is_first = self._gates == [gate]
        if is_first:
            threading.Thread(target=self._watch, args=[gate], name=KIT_THREAD, daemon=True).start()
        return gate

    def _watch(self, gate: Future[None]) -> None:
        deadline, scope = Deadline(MAX_HOLD), Scope(Busy.THREADS | Busy.SOCKETS)
        activity = self._faults._activity
        while deadline.pause(POLL_INTERVAL) and not gate.done() and activity.is_busy(scope):
            pass
        with self._faults.lock:
            if not gate.done():
                self.release()

    def release(self) -> None:
        """Let the held work start. Call with the broker's lock held."""
        gates, self._gates = self._gates, []
        for gate in gates:
            with suppress(RuntimeError):  # the loop of a task is closed
                gate.set_result(None)

    def discard(self, has_wrapped_ack: bool, unrelated: set[threading.Thread]) -> None:
        """Keep all work from starting, because the run has crashed."""
        with self._faults.lock:
            self._is_over, self.discarded = True, len(self._gates)
            self.survivors = dict(self._survivors(has_wrapped_ack, unrelated))
            self.release()

    def _survivors(
        self, has_wrapped_ack: bool, unrelated: set[threading.Thread]
    ) -> Iterator[tuple[object, str]]:
        run, frames = self._run, current_frames()
        if not has_wrapped_ack:
            yield run.thread, "a client whose ack call the test kit cannot interrupt"
        if module := sys.modules.get("multiprocessing"):
            yield from ((each, "a child process") for each in module.active_children())
        for thread in threading.enumerate():
            is_foreign = owner_of_thread(thread) not in {None, run}
            stack = list(callers(frames.get(thread.ident or 0)))
            if not (thread in unrelated or is_foreign) and _may_do_work(stack):
                yield thread, "another thread"


def _may_do_work(stack: list[Any]) -> bool:
    """Return whether a thread is in user code, other than in a callback for its own delivery."""
    if any(module_of(each).startswith(PROCESS_MODULES) for each in stack):
        return True
    own = (each for each in stack if not module_of(each).startswith(TEST_TOOLS))
    roles = [role for role in map(role_of, own) if role is not Role.RUNTIME]
    return Role.USER in roles and roles[-1] in APPLICATION_ROLES
