"""Starts to watch a framework when it connects to a test broker, and reports its failures."""

from __future__ import annotations

import sys
from contextlib import ExitStack

from ...model.connection import Connection
from ...model.queues import Consumer
from ..consumers.run import ErrorTypes, checked_error_types
from ..faults import Faults
from ..faults.faulty_socket import socket_of
from ..patches.installer import release
from ..settling.settler import Settler
from ..waiting.activity import Activity
from ..waiting.deadline import Deadline
from .celery_hooks import watch_hooks
from .celery_results import watch_results
from .celery_tasks import CeleryTasks
from .dispatchers import watch_dispatchers
from .failures import Failures, watched
from .worker_jobs import WorkerJobs

NO_EVENTS = (
    "the exceptions of this test's tasks are unknown, because the worker sent no task events: "
    "start it with --task-events, or set worker_send_task_events = True"
)
active: list[HandlerWatch] = []
"""The watches that have started, and whose broker is open."""


class HandlerWatch:
    """The frameworks' handlers on one test broker. It costs nothing until one connects."""

    def __init__(
        self, faults: Faults, activity: Activity, settler: Settler, expected: ErrorTypes
    ) -> None:
        self._faults, self._activity, self._settler = faults, activity, settler
        self._expected = expected
        self._failures = Failures(faults)
        self._tasks = CeleryTasks(self._failures)
        self.jobs = WorkerJobs(faults)
        faults._on_worker, activity.model.on_job_request = self._on_worker, self.jobs.on_job_request
        self._undo, self._has_signals = ExitStack(), False
        self.is_enabled = True
        """False if the test is another program, which cannot expect or retrieve an exception."""

    def on_connect(self, connection: Connection) -> None:
        """Watch the frameworks that have been imported by now. The broker's lock is held."""
        if not self.is_enabled:
            return
        if (signals := sys.modules.get("celery.signals")) and not self._has_signals:
            self._has_signals = True
            watch_results(self)
            watch_hooks(self)
            for name, receiver in self._tasks.receivers().items():
                getattr(signals, name).connect(receiver)
                self._undo.callback(getattr(signals, name).disconnect, receiver)
        if may_be_worker := _may_be_worker_process(connection):
            self._tasks.worker_connections.add(connection)
        is_needed = watch_dispatchers(self) or self._has_signals or may_be_worker
        if is_needed and self._failures not in watched:
            self._watch_frameworks()

    def _on_worker(self, consumer: Consumer) -> None:
        if self.is_enabled:
            self.jobs.on_worker(consumer)
            self._activate()

    def _activate(self) -> None:
        if self not in active:
            active.append(self)
            self._undo.callback(active.remove, self)

    def _watch_frameworks(self) -> None:
        self._activate()
        watched.append(self._failures)
        self._undo.callback(watched.remove, self._failures)
        self._faults._watchers.append(self._tasks.on_event)
        # A worker process reports no end for a task that raises `Ignore`, which must not fail
        # `settle`.
        self._activity._tasks.append(lambda: self._tasks.running(Deadline(None).seconds / 2))

    def wait(self) -> None:
        """Block until the running tasks have ended, but at most for the default timeout."""
        deadline = Deadline(None)
        while self._is_busy() and deadline.pause():
            pass

    def _is_busy(self) -> bool:
        if not self._has_tasks():
            self._settler.catch_up()  # the test or the last task may have sent another
        return self._has_tasks()

    def _has_tasks(self) -> bool:
        # In this order, because a task is unread before it runs.
        is_unread = not all(map(self._activity.is_parked, self._tasks.unread()))
        return is_unread or bool(self._tasks.running())

    def take(self, expected_by_test: ErrorTypes = ()) -> list[str]:
        """Describe the unexpected failures, and start afresh for the next test."""
        expected = checked_error_types(self._expected, expected_by_test)
        reports = self._failures.take(expected, self.jobs.take() if self.is_enabled else ())
        if self._tasks.running() and self._tasks.lacks_events():
            reports += [] if issubclass(Exception, expected) else [NO_EVENTS]
        self._tasks.clear()
        return reports

    def close(self) -> None:
        """Undo the patches."""
        self.is_enabled = False
        self._undo.close()
        release(self)


def _may_be_worker_process(connection: Connection) -> bool:
    socket = socket_of(connection)
    if socket is None or socket.client is not None:
        return False
    return socket.protocol.client_properties.get("product") == "py-amqp"
