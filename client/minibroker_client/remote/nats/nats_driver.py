"""The driver for NATS JetStream: a work queue stream for each queue, one consumer on it.

An ack is not fenced: NATS takes one of an earlier delivery for one of the current. So a lease ends
here by the clock, too, and what it was about is not settled any more. Source: docs.nats.io,
"JetStream wire API Reference"; ADR-4 (headers), ADR-8 (buckets), ADR-51 (schedules).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar

from ...transport.base import Address
from ..deduplication import note_leased
from ..driver import MIB, DriverError, Features, Leased, Outgoing, Put, QueueInfo
from ..shared import lease_of, needed, purge_by_leasing
from ..transport import RemoteTransport
from .bucket import Bucket
from .loop_thread import LoopEndedError, LoopThread
from .pulls import NAK, Puller, PullRequest
from .streams import Streams, bucket_name
from .wire import PORT, Wire

FEATURES = Features(
    fenced=False,
    wake_up=True,
    max_message_size=64 * MIB,  # the most that a server can be set to; `max_payload` says how much
    batch=250,
)
PREFIX = "minibroker"
ACK, PROGRESS = b"+ACK", b"+WPI"
PAUSE = 0.25
"""Seconds until a queue is pulled from again that did not answer as it should."""
CATCH_UP = 0.1
"""Seconds that a consumer may take to know what is in its stream."""
AT_ONCE = 500
"""How many messages a purge takes at once."""

T = TypeVar("T")


class NatsDriver:
    """One connection to NATS. Thread-safe."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Options: `lease`, `prefix`, `replicas` (of streams, in a cluster), `max_bytes` (of each
        queue, for accounts that want a limit), `deduplicate` (let NATS drop what has the message id
        of another one of the last two minutes).
        """
        nats = needed("nats", "nats")
        options = address.options
        self.lease_seconds = lease_of(address)
        self.prefix = str(options.get("prefix", PREFIX))
        if address.virtual_host not in {"", "/"}:
            self.prefix += f"/{address.virtual_host}"
        self._errors = (nats.errors.Error, OSError, TimeoutError, LoopEndedError)
        self._thread = LoopThread()
        self._client: Any = nats.aio.client.Client()
        self._wire = Wire(self._client)
        self._puller = Puller(self._wire, self.lease_seconds)
        self._streams = Streams(self._wire, self.prefix, self.lease_seconds, options)
        try:
            self.facts = self._call(self._open(address))
        except BaseException:
            self.close()
            raise
        self.features = replace(FEATURES, max_message_size=self._client.max_payload)

    async def _open(self, address: Address) -> Bucket:
        await self._wire.open(address)
        await self._wire.api("INFO")  # says clearly when there is no JetStream
        bucket = Bucket(self._wire, bucket_name(self.prefix), self._call)
        await bucket.open(self._streams.replicas, self._streams.max_bytes)
        return bucket

    def _call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        try:
            return self._thread.call(coroutine)
        except self._errors as error:
            text = str(error) or type(error).__name__
            raise DriverError(f"NATS: {text.removeprefix('nats: ')}") from error

    # -- queues

    def know(self, queue: QueueInfo) -> None:
        """Give it names."""
        self._streams.of(queue.name)

    def declare(self, queue: QueueInfo) -> None:
        """Make stream and consumer."""
        self._call(self._streams.declare(queue.name))

    def delete(self, queue: str) -> None:
        """Delete the stream."""
        self._call(self._streams.delete(queue))

    def forget(self, queue: str) -> None:
        """Forget its names."""
        self._streams.forget(queue)

    def size(self, queue: str) -> int:
        """How many are there and not with a client.

        NATS counts what was given back as being with a client, until somebody takes it again.
        """
        return self._call(self._streams.size(queue))

    def purge(self, queue: str) -> int:
        """Take and ack what is ready."""
        return purge_by_leasing(self, queue, AT_ONCE)

    # -- messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Publish all, then await what JetStream says of each."""
        refused = self._call(self._streams.put(batch))
        return Put(self.facts.changes, refused)

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Pull of all queues at once."""
        taken: list[Leased] = []
        try:
            self._call(self._lease(wanted, wait, taken))
            if self._streams.deduplicates:
                note_leased(taken)
            return taken
        except DriverError:
            raise
        except BaseException:  # such as KeyboardInterrupt: nobody gets them
            with suppress(DriverError):  # then they come back when their lease ends
                self._call(self._puller.give_back(taken))
            raise

    async def _lease(
        self, wanted: Sequence[tuple[str, int]], wait: float, taken: list[Leased]
    ) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + wait
        pulls: list[PullRequest] = []
        for queue, most in wanted:
            if await self._streams.find(self._streams.of(queue)):
                pulls.append(self._wanted(queue, most))
        odd = await self._take(pulls, wait, taken) if pulls else set()
        for queue in odd:
            self._streams.of(queue).known = False
        left = end - loop.time()
        if left > 0 and not taken and len(odd) == len(pulls):
            # The queue is gone, which is told with what is declared; or its leader changes.
            await self.facts.change(min(left, PAUSE))

    def _wanted(self, queue: str, most: int) -> PullRequest:
        names = self._streams.of(queue).names
        return PullRequest(queue, names.stream, names.subject, most)

    async def _take(self, wanted: list[PullRequest], wait: float, taken: list[Leased]) -> set[str]:
        odd = await self._puller.take(wanted, wait, taken)
        if wait <= 0 and not taken:
            # What was put a moment ago may be in the stream, and not known to the consumer yet.
            there = [each for each in wanted if await self._streams.size(each.queue)]
            if there:
                odd |= await self._puller.take(there, CATCH_UP, taken)
        return odd

    def interrupt(self) -> list[Leased]:
        """End all pulls. NATS keeps the order in which messages are given back."""
        return self._call(self._puller.interrupt())

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Ack those whose lease has not ended by the clock."""
        return self._call(self._settle(ACK, leases))

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Nak them, in the order of the queue."""
        ordered = sorted(leases, key=lambda each: each.token.number)
        later = b" " + json.dumps({"delay": delay * 1_000_000}).encode() if delay > 0 else b""
        self._call(self._settle(NAK + later, ordered))

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Say that they are in progress."""
        return self._call(self._settle(PROGRESS, leases))

    async def _settle(self, word: bytes, leases: Sequence[Leased]) -> list[Leased]:
        now = asyncio.get_running_loop().time()
        lost = [each for each in leases if each.token.until <= now]
        held = [each for each in leases if each.token.until > now]
        # A consumer takes them in order, so the answer to the last one is about all.
        last = {each.queue: index for index, each in enumerate(held)}
        for index, each in enumerate(held):
            if last[each.queue] != index:
                await self._wire.tell(each.token.reply, word)
        await self._wire.ask([(held[index].token.reply, word, None) for index in last.values()])
        if word is PROGRESS:
            for each in held:
                each.token.until = now + self.lease_seconds
        return lost

    async def _close(self) -> None:
        await self._puller.close()
        await self._wire.close()

    def close(self) -> None:
        """Close the connection, and end the loop."""
        with suppress(DriverError):  # it was lost
            self._call(self._close())
        self._thread.close()


transport = RemoteTransport(NatsDriver, FEATURES, PORT)
