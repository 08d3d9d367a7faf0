"""An in-memory backend, and a driver for it that records its calls and can inject failures."""

from __future__ import annotations

from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp.spec import ConfirmSelect
from minibroker_client.backends.core import connection as backend_connection
from minibroker_client.remote import (
    DriverError,
    Features,
    Leased,
    Outgoing,
    QueueInfo,
    RemoteTransport,
)
from minibroker_client.remote.driver import Expired, Put, Refused
from minibroker_client.transport.base import Address, Listener

from ..transport.clients import TransportClient

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from minibroker_client.backends.core.connection import BackendConnection

__all__ = [
    "FEATURES",
    "Clock",
    "FakeBackend",
    "FakeClient",
    "FakeDriver",
    "Stored",
    "StubRenewer",
    "connected",
]

FEATURES = Features(priority=True, strict_order=True, wake_up=True, reports_deleted_queues=True)
RENEWER_METHODS = "ensure_running", "flush_soon", "stop"


@dataclass(slots=True, eq=False)
class Stored:
    """A stored message. `token` identifies its lease, and is None while the message is ready."""

    outgoing: Outgoing
    count: int = 0
    token: object = None
    due: int | None = None
    hidden_until: float = 0.0


@dataclass(slots=True, eq=False)
class FakeBackend:
    """The state that all of a test's drivers share."""

    topology_entries: dict[str, str] = field(default_factory=dict)
    changes: int = 0
    queues: defaultdict[str, list[Stored]] = field(default_factory=lambda: defaultdict(list))
    deleted: set[str] = field(default_factory=set)

    def bodies(self, queue: str) -> list[bytes]:
        """Return the bodies of the ready messages."""
        return [each.outgoing.message.body for each in self.queues[queue] if each.token is None]

    def lose_leases(self) -> None:
        """Expire all leases."""
        for stored in self.queues.values():
            for each in stored:
                each.token = None


class FakeDriver:
    """A connection to a `FakeBackend`. `calls` records method names and their main arguments."""

    lease_seconds = 30.0

    def __init__(self, backend: FakeBackend, features: Features = FEATURES) -> None:
        self.backend = backend
        self.features = features
        self.topology = self
        self.calls: list[tuple[Any, ...]] = []
        self.failing_methods: set[str] = set()
        """The methods that raise `DriverError`, as if the backend were lost."""
        self.rejected_bodies: set[bytes] = set()
        self.is_full = False
        """Whether the bodies in `rejected_bodies` are rejected because the backend is full."""
        self.before: dict[str, Callable[[], object]] = {}
        """Hooks by method name. Each runs once, just before its method."""
        self.returns_version = True
        """Whether `put` returns the version."""

    def _called(self, name: str, *details: Any) -> None:
        self.calls.append((name, *details))
        self.before.pop(name, lambda: None)()
        if name in self.failing_methods:
            raise DriverError(f"{name} failed")

    def pop_calls(self, *names: str) -> list[tuple[Any, ...]]:
        """Return the recorded calls of these methods, and clear all recorded calls."""
        found = [call for call in self.calls if call[0] in names]
        self.calls.clear()
        return found

    # -- topology

    def version(self) -> object:
        self._called("version")
        return self.backend.changes

    def next_version(self, version: Any) -> object:
        return version + 1

    def load(self) -> dict[str, str]:
        self._called("load")
        return dict(self.backend.topology_entries)

    def add(self, key: str, value: str) -> str:
        self._called("add", key)
        if key not in self.backend.topology_entries:
            self.backend.changes += 1
        return self.backend.topology_entries.setdefault(key, value)

    def remove(self, keys: Sequence[str]) -> None:
        self._called("remove", *sorted(keys))
        self.backend.changes += 1
        for key in keys:
            self.backend.topology_entries.pop(key, None)

    # -- queues

    def register_queue(self, queue: QueueInfo) -> None:
        self._called("register_queue", queue.name)

    def declare(self, queue: QueueInfo) -> None:
        self._called("declare", queue.name)
        self.backend.deleted.discard(queue.name)

    def delete(self, queue: str) -> None:
        self._called("delete", queue)
        self.backend.queues.pop(queue, None)
        self.backend.deleted.add(queue)

    def size(self, queue: str) -> int:
        self._called("size", queue)
        return len(self.backend.bodies(queue))

    def purge(self, queue: str) -> int:
        self._called("purge", queue)
        stored = self.backend.queues[queue]
        self.backend.queues[queue] = [each for each in stored if each.token is not None]
        return len(stored) - len(self.backend.queues[queue])

    # -- messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        self._called("put", *((each.queue, each.message.body) for each in batch))
        result = Put(self.backend.changes if self.returns_version else None)
        if self.features.reports_deleted_queues:
            result.deleted_queues = list({each.queue for each in batch} & self.backend.deleted)
        for index, each in enumerate(batch):
            if each.message.body in self.rejected_bodies:
                reason = f"{each.message.body!r} is refused"
                result.refused.append(Refused(index, reason, self.is_full))
            else:
                self.backend.queues[each.queue].append(Stored(each))
        return result

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        self._called("lease", *wanted)
        return [self._take(each) for queue, limit in wanted for each in self._ready(queue)[:limit]]

    def lease_expired(self, queue: str, limit: int, now: int) -> Expired:
        self._called("lease_expired", queue)
        ready = self._ready(queue)
        expired = takewhile(lambda each: (each.outgoing.expires or now + 1) <= now, ready[:limit])
        leased = [self._take(each) for each in expired]
        rest = ready[len(leased) :]
        return Expired(leased, rest[0].outgoing.expires if rest else None)

    def _ready(self, queue: str) -> list[Stored]:
        now, stored = backend_connection.time.monotonic(), self.backend.queues[queue]
        return [each for each in stored if each.token is None and each.hidden_until <= now]

    def _take(self, stored: Stored) -> Leased:
        queue, message, expires, _ = stored.outgoing
        stored.token = object()
        stored.count += 1
        return Leased(queue, stored.token, message, stored.count - 1, expires, stored.due)

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        self._called("ack", *(each.message.body for each in leases))
        lost = []
        for lease in leases:
            stored = self._find(lease)
            if stored is None:
                lost.append(lease)
            else:
                self.backend.queues[lease.queue].remove(stored)
        return lost

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        details = [*(each.message.body for each in leases), *([delay] if delay else [])]
        self._called("nack", *details)
        for lease in leases:
            stored = self._find(lease)
            if stored is not None:
                stored.token = None
                stored.hidden_until = backend_connection.time.monotonic() + delay / 1000

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        self._called("renew", *(each.message.body for each in leases))
        return [lease for lease in leases if self._find(lease) is None]

    def _find(self, lease: Leased) -> Stored | None:
        stored = self.backend.queues[lease.queue]
        return next((each for each in stored if each.token is lease.token), None)

    def close(self) -> None:
        self.calls.append(("close",))


class StubRenewer:
    """A stub lease renewer that records its calls and starts no thread."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    def ensure_running(self) -> None:
        self.calls.append("hold")

    def flush_soon(self) -> None:
        self.calls.append("send soon")

    def stop(self) -> None:
        self.calls.append("stop")


class Clock:
    """A replacement for the `time` module. `sleep` records its argument and advances the clock."""

    def __init__(self) -> None:
        self.seconds = 1_000_000.0
        self.slept: list[float] = []

    def monotonic(self) -> float:
        return self.seconds

    def time_ns(self) -> int:
        return int(self.seconds * 1e9)

    def sleep(self, seconds: float) -> None:
        self.slept.append(seconds)
        self.seconds += seconds


class FakeClient(TransportClient):
    """A client of the in-memory backend."""

    def __init__(self, driver: FakeDriver, **options: Any) -> None:
        self.driver = driver
        transport = RemoteTransport(lambda _: driver, driver.features)
        super().__init__(transport, Address("fake", options=options))
        self.backend: BackendConnection = self.connection.backend  # type: ignore[attr-defined]  # a backend transport
        self.renewer = StubRenewer()
        for name in RENEWER_METHODS:
            setattr(self.backend.renewer, name, getattr(self.renewer, name))

    def use_real_renewer(self) -> Any:
        """Remove the stub, and return the connection's own renewer."""
        for name in RENEWER_METHODS:
            delattr(self.backend.renewer, name)
        return self.backend.renewer

    def consume(self, queue: str = "q", **options: Any) -> str:
        tag: str = self.channel.consume(queue, self.deliveries.append, **options)
        return tag

    def hold(self, count: int) -> None:
        """Deliver `count` messages to a consumer of `q`, and clear the recorded calls."""
        for number in range(count):
            self.publish("q", b"%d" % number)
        self.consume()
        self.drain_all()
        self.driver.calls.clear()

    def grow_lease_batch(self, queue: str = "q") -> None:
        """Grow a queue's lease batch, as if its consumers had received many messages."""
        for _ in range(10):
            self.backend.vhost.queues[queue].grow_lease_batch([1])  # type: ignore[attr-defined]  # a backend queue

    def confirm(self) -> None:
        """Enable publisher confirms, as if the connection had just published."""
        self.channel.call(ConfirmSelect())
        self.backend.writes._put_at = backend_connection.time.monotonic()

    def open_channel(self) -> Any:
        """Open another channel on the connection."""
        return self.connection.channel(Listener(self.returned.append, self.cancelled.append))

    def drain_all(self) -> list[bytes]:
        """Handle all pending events, and return the bodies of the new deliveries."""
        count = len(self.deliveries)
        try:
            while True:
                self.connection.drain(0)
        except TimeoutError:
            return [each.message.body for each in self.deliveries[count:]]


@contextmanager
def connected() -> Iterator[Callable[..., FakeClient]]:
    """Yield a function that connects clients to one in-memory backend, and close them on exit."""
    backend = FakeBackend()
    clients: list[FakeClient] = []

    def open_client(features: Features = FEATURES, **options: Any) -> FakeClient:
        clients.append(FakeClient(FakeDriver(backend, features), **options))
        return clients[-1]

    yield open_client
    for client in clients:
        client.driver.failing_methods.clear()
        client.connection.close()
