"""Runs the part of a fault that must wait until the clients have reacted to its event.

A lost publish is only a lost message once the publisher has gone on to ack its input. Likewise, a
restart only loses a transient message once the publisher has received its confirm. If the
connection dropped at once, the client would repeat its work and hide the bug.
"""

from __future__ import annotations

import threading
from collections.abc import Container

from ...model.connection import Connection
from ...model.vhost import VHost
from ..patches.origins import KIT_THREAD
from ..waiting.activity import Activity, Busy, Scope
from ..waiting.deadline import Deadline
from ..waiting.threads import StackPosition, busy_positions
from ..waiting.unread_bytes import external_connections
from .case import Case
from .faulty_socket import ClientSockets

MAX_DELAY = 2.0
"""Seconds of real time after which a fault takes effect even though clients are still busy."""
EXTERNAL_DELAY = 0.25
"""Seconds for clients in other processes, whose threads cannot be inspected."""


class WhenIdleFaults:
    """The faults of one broker that are waiting for idle clients. Thread-safe."""

    def __init__(self, activity: Activity, clients: ClientSockets) -> None:
        self._activity, self._model, self._clients = activity, activity.model, clients
        self.pending: dict[Case, threading.Thread] = {}
        self._is_closed = False
        self._unrelated: set[StackPosition] = set()

    def prepare(self) -> None:
        """Note the threads that already sleep in user code, so that no fault waits for them."""
        if not self._activity.held(Scope(Busy.UNACKED)):
            self._unrelated = busy_positions()

    def add(self, case: Case) -> None:
        """Run the `later` hooks of an event's actions once the clients are idle."""
        thread = threading.Thread(target=self._run, args=[case], name=KIT_THREAD, daemon=True)
        self.pending[case] = thread
        thread.start()

    def is_dropping(self, kind: str, connection: Connection) -> bool:
        """Return whether a connection has lost a publish or delivery, and so loses the next."""
        return any(
            case.kind == kind and case.dropped and case.connection is connection
            for case in list(self.pending)
        )

    def reasons(self, vhosts: Container[VHost]) -> list[str]:
        """Describe each pending fault in these virtual hosts, or in all during a restart."""
        return [
            f"a fault is waiting until the clients have reacted to the {case}"
            for case in list(self.pending)
            if case.connection.vhost in vhosts or case.connection.closed
        ]

    def wait(self) -> None:
        """Block until the pending faults have taken effect, unless the caller holds the lock."""
        if self.pending and not self._activity.holds_lock():
            with self._model.lock:  # a thread is added and started with the lock held
                threads = list(self.pending.values())
            for thread in threads:
                if thread is not threading.current_thread():
                    thread.join()

    def close(self) -> None:
        """Drop the pending faults, because the broker is closing."""
        self._is_closed = True
        self.wait()

    def _run(self, case: Case) -> None:
        try:
            self._wait_for_clients(case)
            if not (self._is_closed or self._clients.down):
                self._apply(case)
        except Exception as error:  # noqa: BLE001 -- logged, because there is no caller
            self._model.on_error(f"applying a fault at the {case}", error)
        finally:
            with self._model.lock:
                del self.pending[case]
                self._activity.recorder.changed()

    def _apply(self, case: Case) -> None:
        if case.kind == "delivery" and case.dropped:  # it is never popped, which would do this
            with self._model.lock:
                case.finish()
        for action in case.actions:
            if action.later is not None:
                action.later(case)

    def _wait_for_clients(self, case: Case) -> None:
        delay = next((each.delay for each in case.actions if each.delay is not None), None)
        ends_when_idle = delay is None
        if delay is None and (external := external_connections(self._activity.servers)):
            delay = EXTERNAL_DELAY
            # Only its own publisher can react to a message that has reached no queue.
            is_lost = case.kind == "publish" and case.dropped
            ends_when_idle = is_lost and case.connection not in external
        deadline = Deadline(MAX_DELAY if delay is None else delay)
        scope = Scope(
            Busy.THREADS | Busy.START_UP | Busy.HANDLERS | Busy.SOCKETS,
            counts=lambda _, entry: entry is not case.entry,
            connection=case.connection,
            idle_positions=self._unrelated,
        )
        while not self._is_closed and deadline.pause():
            if ends_when_idle and not self._activity.is_busy(scope):
                return
