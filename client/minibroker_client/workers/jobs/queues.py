"""A handler's queues: the work queue, the delay queues, and those of results and dead letters."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from minibroker.jobs.names import dead_queue, result_queue, retry_queue

from ...dead_lettering.copies import dead_queue_arguments, declare_dead_queue
from ...exceptions import AccessRefused, ChannelException, PreconditionFailed
from ...lifecycle.declarations import (
    CLASSIC,
    DELIVERY_LIMIT,
    NO_DELIVERY_LIMIT,
    QUEUE_TYPE,
    QUORUM,
    ensure_queue,
    read_settings,
)
from ...queue import Queue
from ...transport.base import UnknownCount
from ..common import NoRoomForQueue, logger
from ..dialects.declarations import AT_LEAST_ONCE, DELAY_QUEUE, declare_work_queue
from ..handlers.handler import Handler
from ..sessions.session import Session
from .policy import Rules

NEED_THEIR_CONSUMER = ("exclusive", "auto_delete", "x-expires", "x-single-active-consumer")
"""The settings with which cancelling a consumer can delete its queue or break its order."""
MAX_QUORUM_PRIORITY = 31


class HandlerQueues:
    """Declares a handler's queues, and describes the work queue as the broker has it."""

    def __init__(self, handler: Handler) -> None:
        self.handler = handler
        self.results, self.dead_letters = result_queue(handler.queue), dead_queue(handler.queue)
        self.may_publish = True
        """False once the broker has refused the worker a copy for lack of permission."""
        self.rules = Rules(handler.retries, handler.max_crashes)
        self.message_ttl = self.consumer_timeout = inf
        """The limits in the arguments of the work queue and its consumer, in seconds."""
        self._settings: dict[str, Any] | None = None
        self._dead_letter_arguments: dict[str, Any] = {}
        self._delay_queues: dict[tuple[int, int], str] = {}
        """The declared delay queues, by delay and priority."""
        self._warnings: set[str] = set()

    @property
    def is_quorum(self) -> bool:
        """Whether the work queue is known to be a quorum queue."""
        return (self._settings or {}).get(QUEUE_TYPE) == "quorum"

    @property
    def pause_obstacle(self) -> str | None:
        """The reason why the work queue's consumer cannot be paused, if there is one."""
        if self._settings is None:
            return (
                "its arguments cannot be read. Pass a Queue with its type, arguments and no_declare"
            )
        if self._settings.get(QUEUE_TYPE) == "stream":
            return "it is a stream"
        if not self.may_publish:
            return "it limits deliveries, and the worker may not publish copies"
        found = [name for name in NEED_THEIR_CONSUMER if self._settings.get(name)]
        return f"it is declared with {found[0]}" if found else None

    @property
    def keeps_requeued(self) -> bool:
        """Whether a message that a stopping worker requeues is delivered to the next worker."""
        known = self._settings or {}
        is_stream = known.get(QUEUE_TYPE) == "stream"
        return not (is_stream or known.get("exclusive") or known.get("auto_delete"))

    @property
    def _is_temporary(self) -> bool:
        definition = self.handler.definition
        return definition is not None and bool(definition.exclusive or definition.auto_delete)

    async def declare(self, session: Session) -> str:
        """Declare the queues that the handler needs at first, and return the work queue's name."""
        name, declare_if_room = self.handler.queue, session.dialect.declare_if_room
        await declare_if_room(name, partial(self.declare_work, session))
        await self._inspect_work_queue(session)
        if not self._is_temporary:  # each start of a `Broadcast` handler would leave queues behind
            with suppress(NoRoomForQueue):  # the first dead letter declares it
                await declare_if_room(
                    self.dead_letters, partial(self.declare_outcome_queues, session)
                )
        for delay in sorted(filter(None, set(self.handler.delays))):
            await session.dialect.drain_delay_queue(*self._plain_delay_queue(delay))
        return self.handler.queue

    async def declare_work(self, session: Session) -> None:
        """Declare the work queue."""
        await declare_work_queue(session.pool, self.handler.queue, self.handler.definition)

    async def declare_outcome_queues(self, session: Session) -> None:
        """Declare the dead-letter queue, the queue of results and the delay queues."""
        await self._declare_dead_letter_queue(session)
        if self.handler.keep:  # the default type may be quorum
            await ensure_queue(session.pool, self.results, CLASSIC)
        if not session.dialect.has_delay_queues:
            return
        for key in sorted(
            {*((each, 0) for each in self.handler.delays if each), *self._delay_queues}
        ):
            self._delay_queues[key] = await self._declare_delay_queue(session, *key)

    async def delay_queue(self, session: Session, delay: int, priority: int) -> str:
        """Return the name of the queue in which a message waits for `delay` milliseconds.

        A quorum queue expires only its next message, so higher priorities would hold up the others.
        """
        key = delay, min(priority, MAX_QUORUM_PRIORITY)
        if key not in self._delay_queues:
            self._delay_queues[key] = await self._declare_delay_queue(session, *key)
        return self._delay_queues[key]

    def warn_once(self, text: str) -> None:
        """Log a warning about the queues, but not again after each reconnect."""
        if text not in self._warnings:
            self._warnings.add(text)
            logger.warning("%s", text)

    async def _inspect_work_queue(self, session: Session) -> None:
        name, definition, dialect = self.handler.queue, self.handler.definition, session.dialect
        if definition is None:
            settings = await read_settings(session.pool, name, {})
        else:
            settings = await _settings_of(session, definition)
        given = {} if definition is None else definition.queue_arguments or {}
        is_quorum = given.get(QUEUE_TYPE) == "quorum"
        may_probe = definition is None or (definition.durable and not definition.no_declare)
        if (
            settings is not None
            and may_probe
            and await dialect.is_quorum_by_default(name, settings)
        ):
            settings, is_quorum = settings | QUORUM, True
        self._settings, known, rules = settings, settings or {}, self.rules
        self._dead_letter_arguments = dead_queue_arguments(
            is_quorum, known, bool(dialect.default_delivery_limit)
        )
        rules.delivery_limit = _delivery_limit(session, QUORUM if settings is None else settings)
        rules.lowest_delivery_limit = dialect.lowest_delivery_limit(name, known)
        rules.is_ordered = bool(known.get("x-single-active-consumer"))
        rules.has_dead_letter_exchange = "x-dead-letter-exchange" in known
        with_consumer = {**known, **(self.handler.consumer_arguments or {})}
        self.message_ttl = _seconds(known.get("x-message-ttl"))
        self.consumer_timeout = _seconds(with_consumer.get("x-consumer-timeout"))
        rules.has_consumer_timeout = dialect.has_consumer_timeout or self.consumer_timeout < inf

    async def _declare_dead_letter_queue(self, session: Session) -> None:
        name, arguments = self.dead_letters, self._dead_letter_arguments
        declared = await declare_dead_queue(session.pool, name, arguments)
        count = declared and declared.message_count
        if isinstance(count, UnknownCount) and count.is_missing:
            self.warn_once(f"failed messages cannot be moved to {name!r}: {count.reason}")
        settings = arguments if declared else await read_settings(session.pool, name, {})
        if settings is None or DELIVERY_LIMIT in settings:
            return
        if await session.dialect.is_quorum_by_default(name, settings):
            settings = QUORUM
        if (limit := _delivery_limit(session, settings)) is not None:
            self.warn_once(
                f"queue {name!r} deletes a dead letter that is inspected more than {limit} times, "
                "unless a policy sets delivery-limit to -1. Delete the queue while it is empty, "
                f"and declare it with {DELIVERY_LIMIT}={NO_DELIVERY_LIMIT[DELIVERY_LIMIT]}"
            )

    def _plain_delay_queue(self, delay: int) -> tuple[str, dict[str, Any]]:
        """Return the name and arguments of a classic delay queue."""
        return retry_queue(self.handler.queue, delay), {
            "x-message-ttl": delay,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": self.handler.queue,
        }

    async def _declare_delay_queue(self, session: Session, delay: int, priority: int) -> str:
        """Declare a queue that keeps an expired message until the work queue has accepted it."""
        name, expiry = self._plain_delay_queue(delay)
        is_bounded = str((self._settings or {}).get("x-overflow")).startswith("reject-publish")
        if self._is_temporary and not is_bounded:  # a retry must not wait for it forever
            await ensure_queue(session.pool, name, expiry)
            return name
        reliable = expiry | DELAY_QUEUE
        if priority:
            with suppress(AccessRefused, PreconditionFailed):
                own = retry_queue(self.handler.queue, delay, priority)
                await ensure_queue(session.pool, own, reliable)
                return own
        try:
            if await ensure_queue(session.pool, name, reliable):
                return name
            existing = await read_settings(session.pool, name, expiry)
            if existing == expiry:  # a classic queue, whose messages still expire
                replacement = retry_queue(self.handler.queue, delay, quorum=True)
                await ensure_queue(session.pool, replacement, reliable)
                return replacement
            if not is_bounded or AT_LEAST_ONCE.items() <= (existing or {}).items():
                return name
        except AccessRefused, PreconditionFailed:
            await ensure_queue(session.pool, name, expiry)
        self.warn_once(
            f"queue {name!r} loses a retry if {self.handler.queue!r} is full when the delay ends. "
            f"Declare it with the arguments {reliable}"
        )
        return name


async def _settings_of(session: Session, queue: Queue) -> dict[str, Any] | None:
    flags = {each: True for each in ("exclusive", "auto_delete") if getattr(queue, each)}
    given = (queue._arguments() or {}) | flags
    if not queue.no_declare or flags:
        return given
    with suppress(ChannelException):  # the broker has not compared this definition
        await session.pool.declare(queue.name, passive=True)
        if (actual := await read_settings(session.pool, queue.name, given)) is not None:
            return actual
    return given or None


def _seconds(milliseconds: object) -> float:
    return milliseconds / 1000 if isinstance(milliseconds, int) else inf


def _delivery_limit(session: Session, settings: dict[str, Any]) -> int | None:
    if settings.get(QUEUE_TYPE) != "quorum":
        return None
    limit = settings.get(DELIVERY_LIMIT, session.dialect.default_delivery_limit)
    return limit if isinstance(limit, int) and limit >= 0 else None
