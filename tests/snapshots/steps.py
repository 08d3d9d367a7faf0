"""Hypothesis strategies for broker operations, and a deterministic runner for them."""

from __future__ import annotations

from itertools import cycle
from typing import TYPE_CHECKING, Any

from hypothesis import strategies as st

from minibroker import Properties
from minibroker.errors import AMQPError

from ..broker.durable_state import message_values

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker

__all__ = ["STEPS", "Driver", "Step", "topology"]

type Step = tuple[Any, ...]

DEAD = {"x-dead-letter-exchange": "dead"}
QUORUM = {"x-queue-type": "quorum"}
RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 300}
QUEUES: dict[str, dict[str, Any]] = {
    "plain": {},
    "ttl": {**DEAD, "x-message-ttl": 1000},
    "levels": {**DEAD, "x-max-priority": 3},
    "aging levels": {**DEAD, "x-max-priority": 3, "x-message-ttl": 500},
    "short": {**DEAD, "x-max-length": 3},
    "full": {**DEAD, "x-max-length": 2, "x-overflow": "reject-publish-dlx"},
    "light": {**DEAD, "x-max-length-bytes": 12},
    "counting": {**QUORUM, **DEAD, "x-delivery-limit": 1},
    "endless": {**QUORUM, "x-delivery-limit": -1},
    "quorum": {**QUORUM, **DEAD, "x-message-ttl": 700, "x-max-length": 5},
    "retrying": {**QUORUM, **RETRIES},
    "stream": {"x-queue-type": "stream", "x-max-length-bytes": 60},
    "old": {"x-queue-type": "stream", "x-max-age": "1s"},
    "idle": {"x-expires": 1500},
    "passing": {"x-message-ttl": 800, "x-expires": 2500},
    "single": {"x-single-active-consumer": True},
    "letters": {},
}
FLAGS = {"passing": {"auto_delete": True}, "idle": {"auto_delete": True}}
EXCHANGES: dict[str, tuple[str, dict[str, Any]]] = {
    "direct": ("direct", {}),
    "all": ("fanout", {"alternate-exchange": "dead"}),
    "topic": ("topic", {}),
    "heads": ("headers", {}),
    "hash": ("x-consistent-hash", {}),
    "later": ("x-delayed-message", {"x-delayed-type": "topic"}),
    "brief": ("topic", {}),
    "dead": ("fanout", {}),
}
KEYS = ("a", "a.b", "#", "1", "2", *tuple(QUEUES)[:4])
POLICIES: tuple[dict[str, Any], ...] = (
    {"message-ttl": 600},
    {"max-length": 2},
    {"expires": 2000},
    {"alternate-exchange": "dead"},
    {"dead-letter-exchange": "topic", "delivery-limit": 0},
)

queue = st.sampled_from(tuple(QUEUES))
exchange = st.sampled_from(tuple(EXCHANGES))
key = st.sampled_from(KEYS)
number = st.integers(0, 2)
sometimes = st.sampled_from((False, False, False, True))
published = st.tuples(
    st.just("publish"),
    st.sampled_from(("", "", "", *EXCHANGES)),
    st.one_of(queue, key),
    st.sampled_from((None, None, 0, 2, 5, 9)),
    st.sampled_from((None, None, None, "0", "400", "1000")),
    st.sampled_from((None, None, 300, 1000)),
)
taken = st.one_of(
    st.tuples(st.just("get"), number, queue, sometimes),
    st.tuples(st.just("consume"), number, queue, st.integers(0, 2), sometimes),
)
settled = st.tuples(st.sampled_from(("ack", "nack", "reject", "drop")), number, st.integers(0, 3))
changed = st.one_of(
    st.tuples(st.sampled_from(("purge", "delete", "declare")), queue),
    st.tuples(st.just("cancel"), number, queue),
    st.tuples(st.just("recover"), number),
    st.tuples(st.just("bind"), queue, exchange, key, st.booleans()),
    st.tuples(st.just("bind exchange"), exchange, exchange, key, st.booleans()),
    st.tuples(st.just("policy"), st.sampled_from(("x", "y")), st.integers(0, 4), sometimes),
    st.tuples(st.just("no policy"), st.sampled_from(("x", "y"))),
)
passed = st.tuples(st.just("advance"), st.sampled_from((100, 300, 400, 500, 1000)))
KINDS = (published,) * 5 + (taken,) * 5 + (settled,) * 5 + (changed, passed)
STEPS = st.lists(st.sampled_from(KINDS).flatmap(lambda kind: kind), min_size=15, max_size=60)


class Driver:
    """One connection to a broker, with a few channels."""

    def __init__(self, broker: Broker, delivery_modes: tuple[int | None, ...] = (None,)) -> None:
        self.broker = broker
        self.delivery_modes = cycle(delivery_modes)
        self.connection = broker.connect()
        self.channels = [self.connection.channel() for _ in range(3)]
        self.count = 0

    def take(self, step: Step) -> object:
        """Run one step, and return its result or the repr of its error."""
        name, *rest = step
        method: Callable[..., object] = getattr(self, "do_" + name.replace(" ", "_"))
        try:
            return method(*rest)
        except (AMQPError, ValueError) as error:
            return repr(error)

    def delivered(self) -> list[tuple[Any, ...]]:
        """Drain the delivery queue, and return its items as comparable values."""
        found: list[tuple[Any, ...]] = []
        while self.connection.delivery_queue:
            item = self.connection.delivery_queue.popleft()
            entry: Any = item
            if hasattr(item, "redelivered"):
                values = message_values(entry.message)
                found.append((entry.queue.name, values, entry.redelivered, entry.tag))
            else:
                found.append((type(item).__name__,))
        return found

    def do_publish(
        self, exchange: str, key: str, priority: int | None, expiration: str | None, delay: Any
    ) -> None:
        """Publish a unique body, with the routing key also in a header for headers exchanges."""
        self.count += 1
        headers = {"h": key} if delay is None else {"h": key, "x-delay": delay}
        properties = Properties(
            priority=priority,
            expiration=expiration,
            headers=headers,
            delivery_mode=next(self.delivery_modes),
        )
        self.channels[0].publish(exchange, key, b"%d" % self.count, properties)

    def do_get(self, number: int, queue: str, no_ack: bool) -> object:
        got = self.channels[number].get(queue, no_ack)
        if got is None:
            return None
        entry = got.entry
        values = message_values(entry.message)
        return values, entry.redelivered, entry.tag, got.message_count

    def do_consume(self, number: int, queue: str, prefetch: int, no_ack: bool) -> object:
        """Start a consumer whose tag is the queue's name."""
        channel = self.channels[number]
        channel.qos(max(prefetch, 1) if "stream" in queue or queue == "old" else prefetch)
        return channel.consume(queue, tag=queue, no_ack=no_ack)

    def do_cancel(self, number: int, queue: str) -> None:
        self.channels[number].cancel(queue)

    def do_recover(self, number: int) -> None:
        self.channels[number].recover()

    def _nth(self, number: int, index: int) -> int:
        tags = list(self.channels[number]._unacked)
        return tags[index % len(tags)] if tags else 99

    def do_ack(self, number: int, index: int) -> None:
        self.channels[number].ack(self._nth(number, index))

    def do_nack(self, number: int, index: int) -> None:
        """Requeue one delivery, or several if `index` is 3."""
        self.channels[number].nack(self._nth(number, index), multiple=index == 3)

    def do_reject(self, number: int, index: int) -> None:
        """Requeue one delivery."""
        self.channels[number].reject(self._nth(number, index))

    def do_drop(self, number: int, index: int) -> None:
        """Dead-letter one delivery."""
        self.channels[number].reject(self._nth(number, index), requeue=False)

    def do_declare(self, name: str) -> None:
        """Declare a queue with its arguments from `QUEUES`."""
        flags = FLAGS.get(name, {})
        self.channels[0].declare_queue(name, durable=True, arguments=QUEUES[name], **flags)

    def do_delete(self, name: str) -> object:
        return self.channels[0].delete_queue(name)

    def do_purge(self, name: str) -> object:
        return self.channels[0].purge_queue(name)

    def do_bind(self, queue: str, exchange: str, key: str, off: bool) -> object:
        """Bind a queue, or unbind it if `off` is true."""
        channel = self.channels[0]
        headers = {"h": key} if exchange == "heads" else {}
        call = channel.unbind_queue if off else channel.bind_queue
        return call(queue, exchange, key, headers)

    def do_bind_exchange(self, destination: str, source: str, key: str, off: bool) -> object:
        """Bind an exchange, or unbind it if `off` is true."""
        channel = self.channels[0]
        call = channel.unbind_exchange if off else channel.bind_exchange
        return call(destination, source, key)

    def do_policy(self, name: str, index: int, operator: bool) -> None:
        """Set a policy for all names that contain a letter from a to l."""
        definition = POLICIES[index]
        self.broker.set_policy(name, "[a-l]", definition, operator=operator)

    def do_no_policy(self, name: str) -> object:
        """Delete a policy."""
        return self.broker.delete_policy(name)

    def do_advance(self, milliseconds: int) -> object:
        clock: Any = self.broker.clock
        return clock.advance(f"{milliseconds}ms")


def topology(driver: Driver) -> None:
    """Declare all queues and exchanges, with some bindings and messages."""
    channel = driver.channels[0]
    for name, (kind, arguments) in EXCHANGES.items():
        channel.declare_exchange(name, kind, arguments=arguments, auto_delete=name == "brief")
    for name in QUEUES:
        driver.take(("declare", name))
    for name in ("plain", "ttl", "counting", "stream"):
        driver.take(("bind", name, "all", "", False))
        driver.take(("bind", name, "later", "a.#", False))
    driver.take(("bind", "letters", "dead", "", False))
    for weight, name in enumerate(("levels", "quorum"), start=1):
        driver.take(("bind", name, "hash", str(weight), False))
        driver.take(("bind", name, "heads", name, False))
    driver.take(("bind", "idle", "brief", "#", False))
    for priority, expiration, delay in ((None, None, None), (2, "400", 300), (5, None, None)):
        for name in QUEUES:
            driver.take(("publish", "", name, priority, expiration, None))
        driver.take(("publish", "later", "a.b", priority, expiration, delay))
