"""Finds the jobs that a `Worker` has failed, and that the test has not asked about.

A failed job waits in its retry queue or dead-letter queue, with the exception in its headers. The
check therefore reads only those queues at the end of a test, and also covers worker processes.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator

from minibroker_client.exceptions import DoNotRetry, MiniBrokerClientError

from ...history.worker_copies import worker_copy
from ...jobs.headers import EXCEPTION_TYPE
from ...jobs.names import SCHEDULE_ID
from ...jobs.requests import JobRequest
from ...model.message import Message
from ...model.queues import BaseQueue, Consumer
from ...model.queues.listing import ready_entries
from ..consumers.run import ConsumerRun, ErrorTypes
from ..faults import Faults
from .failures import Failure

FAILED_ROLES = frozenset({"dead", "retry"})


class WorkerJobs:
    """The jobs of the workers on one test broker, by virtual host and work queue."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._allowed: dict[tuple[str, str], ErrorTypes] = {}
        """The exceptions that the handler of each consumed queue may raise."""
        self._examined: set[tuple[str, str, str]] = set()
        """The virtual hosts, work queues and roles whose failures the test has asked about."""
        self._earlier: set[Hashable] = set()
        """The failures that were already there at the previous check."""

    def on_worker(self, consumer: Consumer) -> None:
        """Record that a worker consumes a queue. The broker's lock is held."""
        owner = self._faults.clients.owner_of(consumer.channel.connection)
        expected = owner.consumer.expected_errors if isinstance(owner, ConsumerRun) else ()
        self._allowed[consumer.queue.vhost.name, consumer.queue.name] = expected

    def on_job_request(self, vhost: str, request: JobRequest) -> None:
        """Exempt the failures of a queue whose jobs the test lists or counts."""
        is_workers_own = request.message_id == SCHEDULE_ID and request.states == ("delayed",)
        if request.operation in {"list", "count"} and not is_workers_own:
            self._examined.update((vhost, request.queue, role) for role in FAILED_ROLES)

    def on_inspect(self, queue: BaseQueue) -> None:
        """Exempt the failures in a queue that the test inspects."""
        if queue.part.role in FAILED_ROLES:
            self._examined.add((queue.vhost.name, queue.part.work_queue, queue.part.role))

    def on_dead_letter_query(self, vhost: str) -> None:
        """Exempt the dead letters of a virtual host. The broker's lock is held."""
        self._examined.update((*each, "dead") for each in self._allowed if each[0] == vhost)

    def take(self) -> list[Failure]:
        """Return the unexpected failures since the previous call."""
        with self._faults.lock:
            earlier, self._earlier, found = self._earlier, set(), []
            for queue, message, failure in self._failed_jobs():
                key = queue.vhost.name, message.properties.message_id, message.body, failure
                self._earlier.add(key)
                if key not in earlier and not self._is_exempt(queue, failure):
                    found.append(failure)
            self._examined = set()
        return found

    def _is_exempt(self, queue: BaseQueue, failure: Failure) -> bool:
        place = queue.vhost.name, queue.part.work_queue
        if (*place, queue.part.role) in self._examined or failure.is_one_of(DoNotRetry):
            return True
        is_caused_by_fault = self._faults.count > 0 and failure.is_one_of(MiniBrokerClientError)
        return is_caused_by_fault or failure.is_one_of(self._allowed[place])

    def _failed_jobs(self) -> Iterator[tuple[BaseQueue, Message, Failure]]:
        for vhost in self._faults._model.vhosts.values() if self._allowed else ():
            for queue in vhost.queues.values():
                part = queue.part
                if part.role in FAILED_ROLES and (vhost.name, part.work_queue) in self._allowed:
                    unread = (each.message for each in ready_entries(queue) if not each.redelivered)
                    yield from ((queue, it, error) for it in unread if (error := _failure_in(it)))


def _failure_in(message: Message) -> Failure | None:
    copy = worker_copy(message)
    if copy is None or copy.failure is None or message.properties.reply_to:
        return None  # a caller receives the exception
    text = (
        f"the handler of queue {copy.queue!r} raised {copy.failure.exception} in attempt "
        f"{copy.attempt}{', and its retry is pending' * (copy.cause == 'retried')}\n"
        f"{copy.failure.traceback or ''}"
    )
    return Failure(text.rstrip(), str(message.headers[EXCEPTION_TYPE]))
