"""A message that a worker has received."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

from minibroker.common.publish_roles import JOB, Handling
from minibroker.jobs.conditions import OUTPUT, Condition
from minibroker.jobs.headers import (
    DELIVERY_COUNT,
    EARLIER_DELIVERIES,
    ORIGINAL_EXCHANGE,
    ORIGINAL_KEY,
    ORIGINAL_QUEUE,
    RETRY_COUNT,
    SCHEDULE_DUE,
    count_in,
)
from minibroker.jobs.names import SCHEDULE_ID

from ...aio.async_message import IncomingMessage
from ...transport.base import Delivery
from ...transport.steps import TRANSPORT_ERRORS
from ..handlers.handler import Handler
from ..sessions.session import Session
from .batches import Batch
from .policy import Action, Crashed, Event, History, decide
from .queues import HandlerQueues
from .reports import Runs


@dataclass(slots=True, eq=False)
class Job:
    """A delivered message, from its arrival until it is settled."""

    handler: Handler
    queues: HandlerQueues
    session: Session
    message: IncomingMessage
    delivery: Delivery
    """The message as it was received. A handler can change `message`, but not this."""
    received: float
    runs: Runs | None
    """The jobs of its channel, if the handler has `keep` or `schedule`."""
    is_fetched: bool = False
    """Whether it came from `basic.get`, and not from the consumer."""
    was_held: bool = False
    is_redelivery: bool = False
    crashed: Crashed | None = None
    """The evidence that makes the job a suspect, which runs alone."""
    batch: Batch | None = None
    """The batch that is waiting for the job to join."""
    is_replaced: bool = False
    """Whether a retry or another copy continues the job."""

    @property
    def headers(self) -> Mapping[str, Any]:
        """The headers as they were received."""
        return self.delivery.message.properties.headers or {}

    @property
    def is_scheduled(self) -> bool:
        """Whether this is a schedule's run, and not a job that the application has sent."""
        return self.message.message_id == SCHEDULE_ID and SCHEDULE_DUE in self.headers

    @property
    def history(self) -> History:
        """The counters in the message as it was received."""
        headers = self.headers
        # A handler may have copied the retry count from a message of another queue.
        is_own = headers.get(ORIGINAL_QUEUE) == self.handler.queue
        return History(
            1 + is_own * count_in(headers, RETRY_COUNT), count_in(headers, DELIVERY_COUNT),
            count_in(headers, EARLIER_DELIVERIES), bool(self.message.reply_to),
        )  # fmt: skip

    @property
    def ttl(self) -> float:
        """The lower of the message's and the queue's TTL, in seconds."""
        own, ttl = str(self.message.expiration), self.queues.message_ttl
        return min(ttl, int(own) / 1000) if own.isdecimal() else ttl

    @property
    def uses_prefetch(self) -> bool:
        """Whether the broker counts the message toward the prefetch limits."""
        return not (self.is_fetched or self.message.acknowledged or self.message.channel.closed)

    def condition(self, kind: str) -> Condition:
        """Return the condition for a message that the broker must drop if the job is cancelled."""
        if self.runs is None or self.message.acknowledged:
            return Condition(OUTPUT, self.handler.queue)
        return Condition(kind, self.handler.queue, self.runs.name, self.delivery.tag)

    def restore_address(self) -> None:
        """Give the handler's message the exchange and routing key that a copy has replaced."""
        delivery, sent, headers = self.delivery, self.delivery.message, self.headers
        exchange, key = headers.get(ORIGINAL_EXCHANGE), headers.get(ORIGINAL_KEY)
        # A handler may have copied these headers into a message that it has published itself.
        is_copy = not sent.exchange and sent.routing_key == headers[ORIGINAL_QUEUE]
        if is_copy and isinstance(exchange, str) and isinstance(key, str):
            original = SimpleNamespace(
                exchange=exchange, routing_key=key, properties=sent.properties, body=sent.body
            )
            restored = SimpleNamespace(
                tag=delivery.tag, redelivered=delivery.redelivered, consumer=delivery.consumer,
                lease=getattr(delivery, "lease", None), message=original,
            )  # fmt: skip
            self.message._delivery = cast("Delivery", restored)

    def handling(self, role: int = JOB) -> Handling:
        """Return a context whose publishes are admitted into the job's full data directory."""
        return Handling(self.message.channel._directory_id, role)

    def decide(self, event: Event) -> Action:
        """Return the policy's action for an event."""
        return decide(event, self.history, self.queues.rules)

    def __str__(self) -> str:
        text, message_id = f"a message from {self.handler.queue!r}", self.message.message_id
        return f"{text} (ID {message_id!r})" if message_id else text


def requeue(message: IncomingMessage) -> None:
    """Requeue a message with a nack, which RabbitMQ 4.3 does not count as a failed delivery."""
    with suppress(*TRANSPORT_ERRORS):
        if not (message.channel.closed or message.acknowledged):
            message.channel.nack(message.delivery_tag)
