"""Decides which of the application's consumers must return after a fault, and which did not."""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import NamedTuple

from ...common.real_time import monotonic
from ...model.connection import Connection
from ...model.queues import Consumer
from ..faults.reconnects import Watch
from ..patches.origins import error_of_thread
from .application import Application


class Missing(NamedTuple):
    """A consumer that did not return."""

    consumer: Consumer
    error: BaseException | None
    """The exception that has ended its thread, if any."""


class Returning:
    """The rules for `Reconnects` in one run. Call with the broker's lock held.

    Args:
        application: The application, at the moment of the fault.
        permanent: The places that it still consumed from at the end of the reference run. The test
            stops the consumers of the other places at some point.
        unfinished: The places in which the reference run left messages.
    """

    def __init__(
        self, application: Application, permanent: Collection[str], unfinished: Collection[str]
    ) -> None:
        self._application, self._permanent, self._unfinished = application, permanent, unfinished
        self._faults, self._places = application.broker.faults, application.places
        self.served: set[str] = set()
        """The places from which a new connection has received a message since the fault."""
        self.dropped: set[Connection] = set()
        """The connections that the fault closes."""
        self.has_test_ended = False
        self.watch = self._faults.reconnects.watch = Watch(
            lambda channel: application.is_explored(channel.connection),
            self._is_awaited,
            self._is_lost,
            lambda queue: self._places.is_generated(self._places.of_queue(queue)),
            self._is_starting,
        )
        self._faults.reconnects.add(application.channels())

    def _place_of(self, consumer: Consumer) -> str:
        return self._places.find(consumer.queue)

    def _is_awaited(self, consumer: Consumer) -> bool:
        application, place = self._application, self._place_of(consumer)
        if not application.is_service(consumer):
            return False
        if place in self._permanent or self.has_test_ended:
            return place in self._permanent
        owner = self._faults.clients.owner_of(consumer.channel.connection)
        is_stopped = owner is not None and (owner.is_stopped or owner.has_ended)
        is_done = place in self._unfinished and place in self.served
        has_work = application.backlog()[place] > 0 or self._awaits_delayed_job(consumer)
        return has_work and not (is_stopped or is_done)

    def _awaits_delayed_job(self, consumer: Consumer) -> bool:
        """Return whether the fault has dropped a worker whose next job the clock may make due."""
        queues = (each for vhost in self._application.vhosts() for each in vhost.queues.values())
        delays = (each for each in queues if each.part.role == "stage" and each.message_count)
        is_dropped = consumer.channel.connection in self.dropped
        return is_dropped and any(each.part.work_queue == consumer.queue.name for each in delays)

    def _is_starting(self) -> bool:
        application = self._application
        if (
            monotonic()
            > self._faults._downtime.last_refusal + application.options.reconnect_timeout
        ):
            return False
        with self._faults.lock:
            return bool(set(self._permanent) - set(application.consumer_counts()))

    def _is_lost(self, consumer: Consumer, since: float) -> bool:
        owner = self._faults.clients.owner_of(consumer.channel.connection)
        if owner.has_ended if owner else self.has_test_ended and self._error_of(consumer):
            return True
        start = max(since, self._faults._downtime.last_refusal)
        if process := self._application.origin_of(consumer.channel.connection).process:
            start += process.start_up_seconds  # it may have to start again
        return monotonic() > start + self._application.options.reconnect_timeout

    def _error_of(self, consumer: Consumer) -> BaseException | None:
        """Return the exception that has ended the consumer, or all threads that used its socket."""
        connection = consumer.channel.connection
        if (owner := self._faults.clients.owner_of(connection)) is not None:
            return owner.exit_error if owner.has_ended else None
        threads = self._application.threads_of(connection) - {self._application.test_thread}
        if any(map(threading.Thread.is_alive, threads)):
            return None
        return next(filter(None, map(error_of_thread, threads)), None)

    def _disconnected(self) -> list[Consumer]:
        found = self._faults.reconnects.disconnected(self._application.vhosts())
        return list(filter(self._application.is_service, found))

    def is_any_away(self) -> bool:
        """Return whether the broker has disconnected a consumer that has not returned yet."""
        return any(each.channel.connection in self.dropped for each in self._disconnected())

    def renamed_place(self) -> str | None:
        """Return the place of a disconnected consumer's queue if its name is generated."""
        lost = self._faults.reconnects.disconnected(self._application.vhosts())
        return next(filter(self._places.is_generated, map(self._place_of, lost)), None)

    def has_given_up(self) -> bool:
        """Return whether a consumer that the test never stops has failed to return."""
        self._faults.reconnects.missing(self._application.vhosts())
        return any(self._place_of(each) in self._permanent for each in self.watch.given_up)

    def missing(self) -> list[Missing]:
        """Return the consumers for which there is evidence that they do not reconnect.

        If the test stops a consumer itself, the mere absence of that consumer is no evidence.
        """
        found = []
        for each in [*self.watch.given_up, *self._disconnected()]:
            owner, error = (
                self._faults.clients.owner_of(each.channel.connection),
                self._error_of(each),
            )
            is_required = self._place_of(each) in self._permanent or bool(
                owner and not (owner.is_stopped or owner.has_ended)
            )
            if error is not None or (is_required and each in self.watch.given_up):
                found.append(Missing(each, error))
        return found

    def overdue(self) -> list[Missing]:
        """Return the consumers that have been absent for the whole reconnect timeout."""
        consumed = self._application.consumer_counts()
        lost = (each for each in self.watch.given_up if not consumed[self._place_of(each)])
        return [Missing(each, None) for each in lost]
