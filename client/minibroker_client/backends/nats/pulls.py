"""Pull requests to JetStream consumers, and handling of messages that arrive late.

NATS has no command to cancel a pull. A client that just unsubscribes leaves the messages in transit
unavailable until their leases expire. A pull therefore runs until it has its batch or the server
ends it. When the driver waits on several queues and one delivers, the other pulls stay open
briefly. Their late messages go to the next caller or are requeued. Runs in an event loop.

The server disconnects a client that has 64 MB of unsent data, so the pulls of one call share a byte
limit. If a queue's next message exceeds its share, a later pull requests that message alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...remote.driver import MAX_PREFETCH_BYTES, Leased
from .connection import REQUEST_TIMEOUT, APIError, NatsConnection
from .error_texts import CONSUMER_UNAVAILABLE, ENDED_NORMALLY, MESSAGE_TOO_LARGE, pull_status
from .limits import PullLimits
from .messages import Token, decode_message

CONSUMER = "minibroker"
"""The name of each queue's durable consumer, which all clients share."""
NAK = b"-NAK"
BATCH_TIMEOUT = 0.05
"""Seconds to wait for the rest of a batch, if the server does not signal its end."""
CONSUMER_CATCH_UP_TIMEOUT = 0.1
"""Seconds that a JetStream consumer may lag behind its stream. `interrupt` never skips it."""
LATE_MESSAGE_HOLD = 1.0
"""Maximum seconds to hold a late message for the next caller."""
TRANSIT_ALLOWANCE = 0.1
"""The fraction of a lease assumed to be used up in transit. The server's timer starts when it sends
the message.
"""
MAX_TOTAL_BYTES = 2 * MAX_PREFETCH_BYTES
"""The byte limit that the pulls of one call share."""


class PullRequest(NamedTuple):
    """A request for up to `limit` messages from one queue."""

    queue: str
    stream: str
    subject: str
    limit: int
    limits: PullLimits
    max_bytes: int = 0
    """The limit on the total size of the messages. 0 means no limit."""


@dataclass(slots=True, eq=False)
class Pull:
    """The state of a pull request that was sent."""

    queue: str
    stream: str
    limits: PullLimits
    remaining: int
    expires: float
    """The time at which the server stops waiting for messages, on the event loop's clock."""
    received: bool = False
    """Whether the pull has delivered a message."""
    failed: bool = False
    """Whether the pull ended for a reason other than an empty queue or its own limits."""
    ended: bool = False

    def is_open(self, now: float) -> bool:
        """Return whether more messages can arrive."""
        return not self.ended and now <= self.expires + REQUEST_TIMEOUT


class Inbox:
    """A reply subscription that receives the results of pulls, one pull per queue at a time."""

    def __init__(
        self,
        wire: NatsConnection,
        lease_seconds: float,
        on_change: Callable[[], None],
        on_late_message: Callable[[Leased], None],
        on_status: Callable[[Pull, str], None],
    ) -> None:
        """Create an inbox.

        `on_change` is called after each reply. `on_late_message` is called with each message that
        arrives while no caller is waiting. `on_status` is called with the status that ends a pull.
        """
        self._wire = wire
        self._lease_seconds = lease_seconds
        self._on_change = on_change
        self._on_late_message = on_late_message
        self._on_status = on_status
        self._name: str = wire.client.new_inbox()
        self._pulls: dict[str, Pull] = {}
        """The pulls, keyed by both the queue's subject and the reply subject for the status."""
        self._number = 0
        self._subscription: Any = None
        self.taken: list[Leased] | None = None
        """The list that receives messages while a caller is waiting."""

    async def open(self) -> None:
        """Subscribe to the inbox's reply subjects."""
        self._subscription = await self._wire.client.subscribe(
            f"{self._name}.*", cb=self._on_message, pending_msgs_limit=0, pending_bytes_limit=0
        )

    async def _on_message(self, message: Any) -> None:
        pull = self._pulls.get(message.subject)
        if pull is None:
            return
        if not message.reply:  # a status message
            if not pull.ended:  # a status also follows a full batch that had a byte limit
                self._on_status(pull, pull_status(message))
            pull.ended = True
        else:
            pull.received = True
            pull.remaining -= 1
            pull.ended = pull.ended or pull.remaining <= 0
            # If this process was suspended, the server sent the message long before it is read.
            sent = min(asyncio.get_running_loop().time(), pull.expires)
            until = sent + self._lease_seconds * (1 - TRANSIT_ALLOWANCE)
            receive = self._on_late_message if self.taken is None else self.taken.append
            receive(decode_message(pull.queue, message, until))
        self._on_change()

    async def cancel_pulls(self) -> None:
        """End all pulls of this inbox.

        The server drops a pull without a subscriber only when it next inspects its pulls, so this
        method triggers an inspection. Otherwise requeued messages would be offered to the dead
        pulls and lose their position ahead of other messages.

        `drain` alone stops listening at the server's PONG, which can overtake a message. A consumer
        sends its replies in order, so its rejection of a malformed pull arrives after the last
        message. Source: nats-server, server/consumer.go.
        """
        streams = {pull.stream for pull in self._pulls.values() if not pull.ended}
        # nats-py has no public call that unsubscribes at the server but keeps receiving.
        await self._wire.guarded(self._wire.client._send_unsubscribe(self._subscription._id))
        malformed = [(pull_subject(self._wire, stream), b"{", None) for stream in streams]
        await self._wire.request_all(malformed)
        for stream in streams:
            with suppress(APIError):  # the queue was deleted
                await self._wire.api(f"CONSUMER.INFO.{stream}.{CONSUMER}")
        await self._wire.guarded(self._subscription.drain())
        for pull in self._pulls.values():
            pull.ended = True
        self._on_change()

    def is_idle(self, now: float) -> bool:
        """Return whether all pulls have ended, so that no more messages can arrive."""
        return not any(pull.is_open(now) for pull in self._pulls.values())

    async def pull(self, wanted: Sequence[PullRequest], wait: float) -> list[Pull]:
        """Send pulls for the ready messages. If there are none, each waits up to `wait` seconds."""
        self._pulls.clear()
        end = asyncio.get_running_loop().time() + wait
        pulls = []
        for each in wanted:
            self._number += 1
            reply = f"{self._name}.{self._number}"
            pull = Pull(each.queue, each.stream, each.limits, each.limit, end)
            self._pulls[each.subject] = self._pulls[reply] = pull
            request = each.limits.encode_pull(each.limit, wait, each.max_bytes)
            await self._wire.client.publish(pull_subject(self._wire, each.stream), request, reply)
            pulls.append(pull)
        return pulls


class Puller:
    """Pulls messages from JetStream consumers. Not thread-safe: use it only in its event loop."""

    def __init__(self, wire: NatsConnection, lease_seconds: float) -> None:
        self._wire = wire
        self._lease_seconds = lease_seconds
        self._hold_seconds = min(LATE_MESSAGE_HOLD, lease_seconds / 4)
        self._inboxes: list[Inbox] = []
        self._open_pulls: dict[str, Pull] = {}
        """The latest pull of each queue from a multi-queue wait."""
        self._late: dict[Token, Leased] = {}
        self._oversized: dict[str, None] = {}
        """The queues whose next message did not fit into a pull, in the order of detection."""
        self.rejected: dict[str, tuple[PullLimits, str]] = {}
        """The assumed limits and the status of each queue's rejected pull. The caller removes them.

        A rejection can arrive after `take` has returned the messages of another queue.
        """
        self._is_interrupted = False
        self._events: set[asyncio.Event] = set()
        """One event for each waiting caller."""
        self._tasks: set[asyncio.Task[None]] = set()
        wire.disconnect_callbacks.add(self._wake_waiters)

    async def take(
        self, wanted: Sequence[PullRequest], wait: float, taken: list[Leased]
    ) -> set[str]:
        """Append pulled messages to `taken`, waiting up to `wait` seconds for the first one.

        Returns the queues whose pull failed, for example because the queue was deleted. If the call
        is cancelled, the caller is responsible for the messages in `taken`.
        """
        if self._take_late_messages(wanted, taken):
            return set()
        # A pull that waits for withheld messages would stay open after a part of its batch.
        single_queue = len(wanted) == 1 and not wanted[0].limits.may_withhold
        pulls = await self._pull(wanted, wait if single_queue else 0.0, taken)
        if not taken and (oversized := [each for each in wanted if each.queue in self._oversized]):
            pulls += await self._pull(oversized, 0.0, taken)
        failed = {pull.queue for pull in pulls if pull.failed}
        available = [each._replace(limit=1) for each in wanted if each.queue not in failed]
        if available and wait > 0 and not (taken or single_queue):
            pulls = await self._pull(available, wait, taken)
            failed |= {pull.queue for pull in pulls if pull.failed}
        if wait > CONSUMER_CATCH_UP_TIMEOUT:
            self._is_interrupted = False
        self._hold_surplus(wanted, taken)
        return failed

    async def _pull(
        self, wanted: Sequence[PullRequest], wait: float, taken: list[Leased]
    ) -> list[Pull]:
        self._wire.ensure_open()
        loop = asyncio.get_running_loop()
        inbox = await self._idle_inbox()
        if self._is_interrupted and wait > CONSUMER_CATCH_UP_TIMEOUT:
            wait = 0.0
        multi_queue = wait > 0 and len(wanted) > 1
        # Reuse open pulls. Otherwise their number would grow with every message.
        old = [pull for each in wanted if multi_queue and (pull := self._open_pull(each.queue))]
        covered = {pull.queue for pull in old}
        inbox.taken = taken
        event = asyncio.Event()
        self._events.add(event)
        pulls: list[Pull] = []
        try:
            new = [each for each in self._with_byte_limits(wanted) if each.queue not in covered]
            pulls = await inbox.pull(new, wait)
            if multi_queue:
                self._open_pulls |= {pull.queue: pull for pull in pulls}
            pulls += old
            end = loop.time() + wait + REQUEST_TIMEOUT
            self._take_late_messages(wanted, taken)
            while _should_keep_waiting(pulls, taken, multi_queue):
                event.clear()
                async with asyncio.timeout_at(loop.time() + BATCH_TIMEOUT if taken else end):
                    await event.wait()
                self._wire.ensure_open()
                self._take_late_messages(wanted, taken)
        except TimeoutError:
            if not taken:
                raise self._wire.mark_lost(
                    f"the server did not end a pull request of {wait} s in time"
                ) from None
        finally:
            self._events.discard(event)
            inbox.taken = None
        return pulls

    def _with_byte_limits(self, wanted: Sequence[PullRequest]) -> list[PullRequest]:
        """Give each request its share of the byte limit, or reduce it to one oversized message."""
        largest = self._wire.client.max_payload
        share = min(MAX_PREFETCH_BYTES, MAX_TOTAL_BYTES // len(wanted))
        requests = {
            each.queue: each._replace(max_bytes=share) if each.limit * largest > share else each
            for each in wanted
        }
        oversized = [queue for queue in self._oversized if queue in requests]
        for queue in oversized[: max(MAX_PREFETCH_BYTES // largest, 1)]:
            del self._oversized[queue]
            requests[queue] = requests[queue]._replace(limit=1, max_bytes=0)
        return list(requests.values())

    def _open_pull(self, queue: str) -> Pull | None:
        pull = self._open_pulls.get(queue)
        now = asyncio.get_running_loop().time()
        return pull if pull is not None and pull.is_open(now) else None

    async def _idle_inbox(self) -> Inbox:
        now = asyncio.get_running_loop().time()
        for inbox in self._inboxes:
            if inbox.taken is None and inbox.is_idle(now):
                return inbox
        made = Inbox(
            self._wire,
            self._lease_seconds,
            self._wake_waiters,
            self._hold_late_message,
            self._on_status,
        )
        await made.open()
        self._inboxes.append(made)
        return made

    def _on_status(self, pull: Pull, status: str) -> None:
        if status == MESSAGE_TOO_LARGE:
            if not pull.received:
                self._oversized.setdefault(pull.queue)
        elif not status.startswith(ENDED_NORMALLY):
            pull.failed = True
            if not status.startswith(CONSUMER_UNAVAILABLE):
                self.rejected[pull.queue] = pull.limits, status

    def _wake_waiters(self) -> None:
        for event in self._events:
            event.set()

    # -- Late messages

    def _hold_late_message(self, taken: Leased) -> None:
        self._late[taken.token] = taken
        asyncio.get_running_loop().call_later(self._hold_seconds, self._requeue_late_message, taken)

    def _take_late_messages(self, wanted: Sequence[PullRequest], taken: list[Leased]) -> bool:
        """Move the requested late messages to `taken`, and return whether there were any."""
        if not self._late:
            return False
        count = len(taken)
        for each in wanted:
            mine = [token for token, late in self._late.items() if late.queue == each.queue]
            taken += map(self._late.pop, mine[: each.limit])
        return len(taken) > count

    def _hold_surplus(self, wanted: Sequence[PullRequest], taken: list[Leased]) -> None:
        """Move messages beyond each request's limit out of `taken`, and hold them for later."""
        for each in wanted:
            for late in [one for one in taken if one.queue == each.queue][each.limit :]:
                taken.remove(late)
                self._hold_late_message(late)

    def _requeue_late_message(self, taken: Leased) -> None:
        if self._wire.lost is None and taken.token in self._late:
            del self._late[taken.token]
            task = asyncio.ensure_future(self.requeue([taken]))
            self._tasks.add(task)  # a task without a reference can be garbage-collected
            task.add_done_callback(self._tasks.discard)

    async def interrupt(self) -> list[Leased]:
        """Cancel all pulls and return the late messages.

        Waiting callers return with the messages they have received. If there are none, the next
        caller does not wait.
        """
        self._is_interrupted = True
        await self.cancel_pulls()
        late, self._late = self._late, {}
        return list(late.values())

    async def cancel_pulls(self) -> None:
        """End all open pulls."""
        now = asyncio.get_running_loop().time()
        open_ = [each for each in self._inboxes if not each.is_idle(now)]
        self._inboxes = [each for each in self._inboxes if each not in open_]
        for inbox in open_:
            await inbox.cancel_pulls()

    async def close(self) -> None:
        """Requeue the late messages."""
        late, self._late = self._late, {}
        await self.requeue(list(late.values()))

    async def requeue(self, messages: Sequence[Leased]) -> None:
        """Nak messages that no caller has received."""
        for each in messages:
            if each.token.deadline > asyncio.get_running_loop().time():
                await self._wire.send(each.token.reply, NAK)


def pull_subject(wire: NatsConnection, stream: str, consumer: str = CONSUMER) -> str:
    """Return the subject to which the pull requests for a queue's stream are sent."""
    return f"{wire.api_prefix}.CONSUMER.MSG.NEXT.{stream}.{consumer}"


def _should_keep_waiting(pulls: Sequence[Pull], taken: list[Leased], multi_queue: bool) -> bool:
    """Return whether to keep waiting, for the rest of a started batch or for a first message.

    With `multi_queue`, the wait ends as soon as one pull ends without a message.
    """
    left = [pull for pull in pulls if not pull.ended]
    if taken:
        return any(pull.received for pull in left)
    return len(left) == len(pulls) if multi_queue else bool(left)
