"""The transport connection for backends. It extends the `memory://` connection."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from minibroker.errors import MiniBrokerError
from minibroker.model.channel import Channel

from ...exceptions import PreconditionFailed
from ...local.model_channel import to_client_error
from ...local.model_connection import ModelConnection
from ...transport.base import Address, Listener
from .calls import NoRoom
from .channel import BackendChannel
from .connection import BackendConnection
from .deadlines import TimedCalls, TimedReader
from .fetch_plan import BRIEF_WAIT
from .missing_queues import SupportsProvisioning
from .topology import DRAINING, entity_key, marker_key

if TYPE_CHECKING:
    from minibroker.jobs.requests import JobRequest
    from minibroker.model.contents import JobResult


class QueueDoesNotFit(PreconditionFailed):
    """The backend is too full for the declaration of a queue that is marked as optional."""


@runtime_checkable
class SupportsJobRequests(Protocol):
    """Optional interface for drivers that can list and change jobs without leasing them."""

    def run_job_request(self, backend: BackendConnection, request: JobRequest) -> JobResult:
        """Carry out a request on the driver's connection, whose lock the caller holds."""
        ...


class BackendTransportConnection(ModelConnection):
    """A transport `Connection` to a backend.

    Only one thread at a time may drain it. Publishing is thread-safe.
    """

    reader: TimedReader

    def __init__(self, backend: BackendConnection, address: Address) -> None:
        super().__init__(backend, address, None)
        self.backend = backend
        self.reader = TimedReader(backend, self._dispatch, partial(self.handle_error, method=""))
        self.timed_calls = TimedCalls(backend.calls)
        self.ack_window = int(address.options.get("ack_window") or 0)
        """The number of acks that may be held briefly and sent as one batch."""
        driver = backend.driver
        self._provisioning = driver if isinstance(driver, SupportsProvisioning) else None

    def channel(self, listener: Listener) -> BackendChannel:
        """Open a channel."""
        try:
            inner = self.inner.channel()
        except MiniBrokerError as error:
            raise self.handle_error(error, "channel.open") from error
        channel = self._channels[inner] = BackendChannel(
            self, inner, listener, self.timed_calls, self.ack_window
        )
        return channel

    @property
    def has_consumers(self) -> bool:
        """Whether any channel has a consumer."""
        return self.backend.has_consumers

    def fetch(self, wait: float) -> None:
        """Lease messages up to the consumers' credit, and queue them for `dispatch_one`."""
        try:
            self.backend.writes.flush()
            self.backend.fetcher.fetch(wait)
        except MiniBrokerError as error:
            raise self.handle_error(error, "") from error

    def check_consumers(self, is_recovery: bool = True) -> None:
        """Fetch once. A backend sees no consumers, so only a fetch shows whether they can work.

        A recovery also blocks briefly, because Redis requires another permission for that.
        """
        if self.has_consumers:
            self.fetch(2 * BRIEF_WAIT if is_recovery else BRIEF_WAIT)

    def is_missing(self, queue: str) -> bool:
        """Return whether a consumed queue is known to be missing in the backend. Does not block."""
        driver = self._provisioning
        return driver is not None and driver.missing_queues.is_reported(queue)

    def is_provisioned(self, queue: str) -> bool:
        """Return whether an accessible queue exists in a backend that stores no declarations."""
        backend, driver = self.backend, self._provisioning
        try:
            with backend.lock:
                if driver is None or not backend.topology.is_local:
                    return False
                return bool(backend.calls.call(driver.find_queue, queue))
        except MiniBrokerError as error:
            raise self.handle_error(error, "queue.declare") from error

    def mark_optional(self, queue: str) -> None:
        """Let a full backend fail a queue's declaration with `QueueDoesNotFit`, not disconnect."""
        self.backend.vhost.optional_keys.add(entity_key("q", queue))

    def mark_draining(self, queue: str) -> None:
        """Record that a delay queue receives no new messages; see `expiry`."""
        vhost, key = self.backend.vhost, marker_key(DRAINING, queue)
        try:
            with self.backend.lock:
                if vhost.queues.get(queue) in vhost.expiring and key not in vhost.topology_entries:
                    vhost.store_entry(key, "")
        except MiniBrokerError as error:
            raise self.handle_error(error, "queue.declare") from error

    @property
    def has_job_requests(self) -> bool:
        """Whether `run_job_request` is available."""
        return isinstance(self.backend.driver, SupportsJobRequests)

    def run_job_request(self, request: JobRequest) -> JobResult:
        """List or change jobs. A change is stored before this returns."""
        backend = self.backend
        assert isinstance(backend.driver, SupportsJobRequests)
        try:
            with backend.lock:
                backend.topology.refresh(force=True)
                return backend.driver.run_job_request(backend, request)
        except MiniBrokerError as error:
            raise self.handle_error(error, "") from error

    def handle_error(
        self, error: MiniBrokerError, method: str, channel: Channel | None = None
    ) -> Exception:
        """Convert a broker error to a client exception. If the backend was lost, report why."""
        if self.backend.closed and (failure := self.backend.failure) is not None:
            return to_client_error(failure, method)
        converted = super().handle_error(error, method, channel)
        if isinstance(error, NoRoom) and isinstance(converted, PreconditionFailed):
            return QueueDoesNotFit(converted.reply_text, method)
        return converted
