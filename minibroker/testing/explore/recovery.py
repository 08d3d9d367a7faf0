"""Waits for the application's consumers to return after a fault, whoever closed them."""

from __future__ import annotations

from collections.abc import Collection

from ..waiting.deadline import Deadline
from .application import Application


class ConsumerRecovery:
    """The consumers that the application had at the fault. Implements `settling.Recovery`.

    Create it with the broker's lock held. Its methods are thread-safe.

    Args:
        application: The application.
        permanent: The places that it still consumed from at the end of the run without a fault.
            The test stops the consumers of the other places at some point.
        timeout: Seconds to wait for a consumer.
    """

    def __init__(
        self, application: Application, permanent: Collection[str], timeout: float
    ) -> None:
        self._application = application
        self._broker = application.broker
        self._permanent = permanent
        self._timeout = timeout
        self._expected = application.consumed()
        self._deadline: Deadline | None = None
        self._has_caught_up = False
        self.waited = 0.0
        """The seconds that were spent waiting for consumers which did return."""
        self.exit_errors: list[BaseException] = []
        """The exceptions that have ended the missing consumers."""
        self.missing: list[str] = []
        """The places whose consumer did not return in time."""

    def expect_current_consumers(self) -> None:
        """Also wait for the consumers that have started since the fault's event."""
        with self._broker._model.lock:
            self._expected.update(self._application.consumed())

    def reasons(self) -> list[str]:
        """Describe the consumers that have yet to return. Empty after the timeout."""
        with self._broker._model.lock:
            awaited = self._awaited()
            if not awaited:
                if self._deadline is not None:
                    self.waited += self._timeout - self._deadline.remaining
                self._deadline = None
                return []
            self._has_caught_up = False
            self._deadline = self._deadline or Deadline(self._timeout)
            if not self._deadline.remaining or all(map(self._has_exited, awaited)):
                self.missing += awaited
                owners = (each for place in awaited for each in self._expected[place] if each)
                self.exit_errors += filter(None, (each.exit_error for each in owners))
                self._deadline = None
                for place in awaited:
                    del self._expected[place]
                return []
        return [f"the consumer of queue {place!r} has not reconnected" for place in awaited]

    def _awaited(self) -> list[str]:
        present = self._application.consumed()
        absent = [place for place in self._expected if place not in present]
        if not absent:
            return []
        ready = self._application.with_ready_messages()
        return [
            place
            for place in absent
            if place in self._permanent or (place in ready and not self._has_exited(place))
        ]

    def _has_exited(self, place: str) -> bool:
        return all(owner is not None and owner.has_ended for owner in self._expected[place])

    def forget_stopped(self, places: Collection[str] | None = None) -> None:
        """Stop waiting for the consumers of these or all places, unless they are permanent."""
        with self._broker._model.lock:
            for place in set(places or self._expected).difference(self._permanent):
                self._expected.pop(place, None)

    def wait(self) -> None:
        """Block until the consumers have returned and have settled their deliveries once."""
        deadline = Deadline(None)
        while True:
            if self.reasons():
                deadline = Deadline(None)
            elif self._has_caught_up or not self._is_busy():
                break
            if not deadline.pause(0.002):
                break
        self._has_caught_up = True

    def _is_busy(self) -> bool:
        settler = self._broker.settler
        settler.catch_up()
        with self._broker._model.lock:
            held = any(self._application.owns(each.connection) for each in settler.held())
            return held or bool(self._awaited())
