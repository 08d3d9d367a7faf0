"""The NATS JetStream driver. Each queue is a work-queue stream with one consumer.

Acks are not fenced: NATS applies an ack for an earlier delivery to the current delivery. The driver
therefore also expires leases by its own clock, and does not settle a message whose lease has
expired. Source: docs.nats.io, "JetStream wire API Reference"; ADR-4 (headers), ADR-8 (buckets),
ADR-51 (schedules).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar

from ...transport.base import Address
from ...transport.renamed import DRIVER_NAMES, with_old_names
from ..deduplication import record_leased_ids
from ..driver import MIB, DriverError, Features, Leased, Outgoing, Put, QueueInfo
from ..shared import import_optional, lease_option, purge_by_leasing
from ..transport import RemoteTransport
from .bucket import Bucket
from .connection import PORT, NatsConnection
from .loop_thread import LoopEndedError, LoopThread
from .pulls import NAK, Puller, PullRequest
from .streams import Streams, bucket_name

FEATURES = Features(
    fenced=False,
    wake_up=True,
    max_message_size=64 * MIB,  # the highest possible server limit; `max_payload` is the real one
    batch=250,
)
PREFIX = "minibroker"
ACK, PROGRESS = b"+ACK", b"+WPI"
PULL_RETRY_DELAY = 0.25
"""Seconds to wait before pulling again from a queue whose pull failed."""
CONSUMER_CATCH_UP_TIMEOUT = 0.1
"""Seconds that a JetStream consumer may lag behind its stream."""
PURGE_BATCH_SIZE = 500
"""Messages that a purge leases per request."""

T = TypeVar("T")


@with_old_names(DRIVER_NAMES)
class NatsDriver:
    """A driver for one NATS connection. Thread-safe."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Connect to NATS and open the topology bucket.

        The transport options are `lease`, `prefix`, `replicas` (per stream, in a cluster),
        `max_bytes` (per queue, for accounts that require a limit) and `deduplicate` (NATS drops a
        message whose ID it has seen in the last two minutes).
        """
        nats = import_optional("nats", "nats")
        options = address.options
        self.lease_seconds = lease_option(address)
        self.prefix = str(options.get("prefix", PREFIX))
        if address.virtual_host not in {"", "/"}:
            self.prefix += f"/{address.virtual_host}"
        self._errors = (nats.errors.Error, OSError, TimeoutError, LoopEndedError)
        self._thread = LoopThread()
        self._client: Any = nats.aio.client.Client()
        self._wire = NatsConnection(self._client)
        self._puller = Puller(self._wire, self.lease_seconds)
        self._streams = Streams(self._wire, self.prefix, self.lease_seconds, options)
        try:
            self.topology = self._call(self._open(address))
        except BaseException:
            self.close()
            raise
        self.features = replace(FEATURES, max_message_size=self._client.max_payload)

    async def _open(self, address: Address) -> Bucket:
        await self._wire.open(address)
        await self._wire.api("INFO")  # gives a clear error if JetStream is disabled
        bucket = Bucket(self._wire, bucket_name(self.prefix), self._call)
        await bucket.open(self._streams.replicas, self._streams.max_bytes)
        return bucket

    def _call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        try:
            return self._thread.call(coroutine)
        except self._errors as error:
            text = str(error) or type(error).__name__
            raise DriverError(f"NATS: {text.removeprefix('nats: ')}") from error

    # -- Queues

    def register_queue(self, queue: QueueInfo) -> None:
        """Compute and cache the queue's stream and subject names."""
        self._streams.get(queue.name)

    def declare(self, queue: QueueInfo) -> None:
        """Create the queue's stream and consumer."""
        self._call(self._streams.declare(queue.name))

    def delete(self, queue: str) -> None:
        """Delete the queue's stream."""
        self._call(self._streams.delete(queue))

    def forget(self, queue: str) -> None:
        """Drop the queue's cached state."""
        self._streams.forget(queue)

    def size(self, queue: str) -> int:
        """Return the number of stored messages that no client holds.

        NATS counts a requeued message as held until it is delivered again.
        """
        return self._call(self._streams.size(queue))

    def purge(self, queue: str) -> int:
        """Lease and ack all ready messages, and return their number."""
        return purge_by_leasing(self, queue, PURGE_BATCH_SIZE)

    # -- Messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Publish all messages, then wait for JetStream's reply to each."""
        refused = self._call(self._streams.put(batch))
        return Put(self.topology.changes, refused)

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Pull from all the given queues concurrently."""
        taken: list[Leased] = []
        try:
            self._call(self._lease(wanted, wait, taken))
            if self._streams.deduplicates:
                record_leased_ids(taken)
            return taken
        except DriverError:
            raise
        except BaseException:  # such as KeyboardInterrupt: the caller never gets the messages
            with suppress(DriverError):  # on failure they are redelivered when their leases expire
                self._call(self._puller.requeue(taken))
            raise

    async def _lease(
        self, wanted: Sequence[tuple[str, int]], wait: float, taken: list[Leased]
    ) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + wait
        pulls: list[PullRequest] = []
        for queue, limit in wanted:
            if await self._streams.ensure_consumer(self._streams.get(queue)):
                pulls.append(self._pull_request(queue, limit))
        failed = await self._take(pulls, wait, taken) if pulls else set()
        for queue in failed:
            self._streams.get(queue).exists = False
        left = end - loop.time()
        if left > 0 and not taken and len(failed) == len(pulls):
            # Either the queue was deleted, which a topology update will report, or its leader is
            # changing.
            await self.topology.wait_for_change(min(left, PULL_RETRY_DELAY))

    def _pull_request(self, queue: str, limit: int) -> PullRequest:
        names = self._streams.get(queue).names
        return PullRequest(queue, names.stream, names.subject, limit)

    async def _take(self, wanted: list[PullRequest], wait: float, taken: list[Leased]) -> set[str]:
        failed = await self._puller.take(wanted, wait, taken)
        if wait <= 0 and not taken:
            # A new message can be in the stream before the JetStream consumer has seen it.
            nonempty = [each for each in wanted if await self._streams.size(each.queue)]
            if nonempty:
                failed |= await self._puller.take(nonempty, CONSUMER_CATCH_UP_TIMEOUT, taken)
        return failed

    def interrupt(self) -> list[Leased]:
        """Cancel all pulls, and return the messages that arrived late.

        The caller requeues them with its other messages, because NATS redelivers in the order of
        requeueing.
        """
        return self._call(self._puller.interrupt())

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Ack the leases that have not expired by the local clock, and return the expired ones."""
        return self._call(self._settle(ACK, leases))

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Nak the messages in queue order, with an optional delay in milliseconds."""
        ordered = sorted(leases, key=lambda each: each.token.stream_sequence)
        later = b" " + json.dumps({"delay": delay * 1_000_000}).encode() if delay > 0 else b""
        self._call(self._settle(NAK + later, ordered))

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Send an in-progress ack for each lease, and return the expired ones."""
        return self._call(self._settle(PROGRESS, leases))

    async def _settle(self, ack_type: bytes, leases: Sequence[Leased]) -> list[Leased]:
        now = asyncio.get_running_loop().time()
        lost = [each for each in leases if each.token.deadline <= now]
        held = [each for each in leases if each.token.deadline > now]
        # A JetStream consumer processes acks in order, so the last reply covers all of them.
        last = {each.queue: index for index, each in enumerate(held)}
        for index, each in enumerate(held):
            if last[each.queue] != index:
                await self._wire.send(each.token.reply, ack_type)
        await self._wire.request_all(
            [(held[index].token.reply, ack_type, None) for index in last.values()]
        )
        if ack_type is PROGRESS:
            for each in held:
                each.token.deadline = now + self.lease_seconds
        return lost

    async def _close(self) -> None:
        await self._puller.close()
        await self._wire.close()

    def close(self) -> None:
        """Close the connection and stop the event loop."""
        with suppress(DriverError):  # the connection is already lost
            self._call(self._close())
        self._thread.close()


transport = RemoteTransport(NatsDriver, FEATURES, PORT)
