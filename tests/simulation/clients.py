"""Simulated clients, which perform random steps and report each one to the reference model.

A step may fail during a disk fault. The model's next check then determines its outcome.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Properties
from minibroker.errors import AMQPError, InternalError, PublisherBlocked
from minibroker.events import Cancelled, Confirmed
from minibroker.model.queues import Entry

from .model import Intent, Sent
from .queue_contents import body_of, number_of
from .topology import ALL, DEAD, LATER, QUEUES, RULES

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

    from .world import World

__all__ = ["Client", "declare"]

SIZES = (0, 10, 10, 10, 200, 3000)


class Client:
    """A client with one connection and channel at a time, which tracks its messages."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.random = world.random
        self.connection: LocalConnection | None = None
        self.channel: Channel | None = None
        self.mode = ""
        self.waiting: dict[int, int | None] = {}
        """Unconfirmed publishes by tag, each with its batch if the message must be persisted."""
        self.refused = False
        """Whether the last confirm was a nack."""
        self.held: list[Entry] = []
        """Deliveries that are not settled."""
        self.transaction = Intent()
        self.steps: list[tuple[int, Callable[[], object]]] = [
            (12, self.publish),
            (6, self.get),
            (8, self.poll),
            (8, self.settle),
            (3, self.consume),
            (1, self.cancel),
            (2, self.commit),
            (1, self.purge),
            (1, self.redeclare),
            (1, self.change_policy),
            (2, self.sync),
            (10, self.write_out),
            (1, self.reconnect),
            (3, self.sleep),
        ]

    def run(self) -> None:
        """Perform random steps until the simulation's step budget is used up."""
        weights = [weight for weight, _ in self.steps]
        steps = [step for _, step in self.steps]
        while self.world.take_step():
            if self.channel is None or self.channel.closed:
                self.reconnect()
            else:
                self.random.choices(steps, weights)[0]()

    def _call(self, action: str, call: Callable[[], object], intent: Intent | None = None) -> bool:
        """Make one call and check its effect against the model. Return whether it succeeded."""
        world, intent = self.world, intent or Intent()
        error: Exception | None = None
        with world.model.intent(intent):
            try:
                call()
            except (PublisherBlocked, InternalError) as failed:
                assert world.is_disk_faulty(), f"{action}: {failed!r} without a disk fault"
                error = failed
            except AMQPError as refused:
                error = refused
            world.record(f"{self.name}: {action}: {error!r}" if error else f"{self.name}: {action}")
            world.observe()
        return error is None

    # -- connection

    def reconnect(self, mode: str | None = None) -> None:
        """Close any current connection, and open a new connection and channel."""
        world = self.world
        before, self.connection = self.connection, None
        self.waiting.clear()
        self.held.clear()
        self.transaction = Intent()
        if before is not None:
            self._call("close", before.close)
        self.connection = world.broker.connect()
        self.channel = self.connection.channel()
        modes = ("", "confirm", "confirm", "tx")
        self.mode = self.random.choice(modes) if mode is None else mode
        if self.mode:
            getattr(self.channel, f"{self.mode}_select")()
        self.channel.qos(self.random.choice((1, 3, 10)))
        world.record(f"{self.name}: connect {self.mode}")

    # -- publishing

    def publish(self) -> None:
        """Publish a few messages to one destination."""
        exchange = self.random.choice(("", "", "", ALL, ALL, LATER))
        key = self.random.choice(tuple(QUEUES))
        for _ in range(self.random.choice((1, 1, 2, 10))):
            self.publish_to(key, exchange)

    def publish_to(self, key: str, exchange: str = "") -> None:
        world, random = self.world, self.random
        number = world.next_number()
        ttl = None
        if exchange != ALL:
            ttl = random.choice((None, None, None, None, 300) if not exchange else (50, 2000))
        properties = Properties(
            delivery_mode=random.choice((2, 2, 2, 1)),
            expiration=None if ttl is None or exchange else str(ttl),
            headers={"x-delay": ttl} if exchange else None,
            priority=random.choice((None, None, 1, 3)),
        )
        model, persistent = world.model, properties.delivery_mode == 2
        key = "late" if exchange == LATER else key
        body, timeout = body_of(number, random.choice(SIZES)), random.choice((0, 0.1, 3))
        model.sent[number] = Sent(persistent, len(body), ttl, model.time, world.scheduler.time)
        adds = {(exchange or key, number)}
        if exchange == ALL:
            adds = {(name, number) for name, rules in QUEUES.items() if rules.bound}
        intent = self.transaction if self.mode == "tx" else Intent()
        tag = 0

        def call() -> None:
            nonlocal tag
            tag = self.channel.publish(exchange, key, body, properties, timeout=timeout)

        observed = set(model.observed)
        if self.mode == "tx":
            if self._call(f"publish {number} to {exchange or key} in tx", call):
                self.transaction.adds |= adds
            return
        intent.adds = adds
        if not self._call(f"publish {number} to {exchange or key}", call, intent):
            assert not intent.added, f"{number} was rejected but enqueued"
            return
        if self.mode == "confirm":
            kept = any(persistent or not RULES[name].drops_transient for name, _ in intent.added)
            self.waiting[tag] = intent.batch if kept else None
        missing = {
            each for each in adds - intent.added if each[0] in observed & set(model.observed)
        }
        for name, _ in missing:
            may_be_gone = ttl is not None or name in {"short", "timed", "ruled", "stream"}
            assert may_be_gone, f"{name}: {number} is missing"

    def commit(self) -> None:
        """Commit or roll back the current transaction."""
        if self.mode != "tx":
            return
        world, intent, self.transaction = self.world, self.transaction, Intent()
        if self.random.random() < 0.3:
            self._call("rollback", self.channel.tx_rollback)
            self.held = list(self.channel._unacked.values())
            return
        if self._call("commit", self.channel.tx_commit, intent) and intent.batch is not None:
            world.confirmed(intent.batch)

    # -- consuming

    def get(self) -> None:
        name = self.random.choice(tuple(QUEUES))
        no_ack = self.random.random() < 0.3
        got = None

        def call() -> None:
            nonlocal got
            got = self.channel.get(name, no_ack=no_ack)
            if got is not None and no_ack:
                intent.removes.add((name, number_of(got.entry)))

        intent = Intent()
        if (
            self._call(f"get from {name}{' without ack' * no_ack}", call, intent)
            and got is not None
        ):
            number = self.world.reader.identify(got.entry)
            self.world.record(f"  it is {number}")
            if not no_ack:
                self.held.append(got.entry)

    def consume(self) -> None:
        name = self.random.choice(tuple(QUEUES))
        arguments = {"x-stream-offset": "first"} if name == "stream" else None
        self._call(f"consume {name}", lambda: self.channel.consume(name, arguments=arguments))

    def cancel(self) -> None:
        for tag in list(self.channel.consumers)[:1]:
            self._call("cancel", lambda: self.channel.cancel(tag))  # noqa: B023 -- called at once

    def poll(self) -> None:
        """Drain a random number of events, with a random timeout."""
        timeout = self.random.choice((0, 0, 0.01, 1))
        self.drain_events(timeout, self.random.choice((1, 5, 20)))

    def drain_events(self, timeout: float = 0, most: int = 10_000) -> None:
        """Process up to `most` deliveries and events."""
        if self.connection is None:
            return
        for _ in range(most):
            try:
                event = self.connection.drain(timeout)
            except TimeoutError, AMQPError:
                break
            if isinstance(event, Entry):
                self.world.reader.identify(event)
                self.held.append(event)
            elif isinstance(event, Confirmed):
                self._confirmed(event)
            elif isinstance(event, Cancelled):
                self.world.record(f"{self.name}: cancelled")

    def _confirmed(self, event: Confirmed) -> None:
        self.refused = not event.ok
        for tag in [tag for tag in self.waiting if tag <= event.tag]:
            if event.multiple or tag == event.tag:
                batch = self.waiting.pop(tag)
                if event.ok and batch is not None:
                    self.world.confirmed(batch)
        self.world.record(f"{self.name}: {'confirmed' if event.ok else 'refused'} {event.tag}")

    def settle(self) -> None:
        if not self.held:
            return
        entry = self.held.pop(self.random.randrange(len(self.held)))
        if entry.tag not in self.channel._unacked:
            return
        how = self.random.choice(("ack", "ack", "ack", "requeue", "reject"))
        if entry.queue.kind == "stream":
            how = "ack"
        name, number, tag = entry.queue.name, number_of(entry), entry.tag
        intent = Intent()
        if how != "requeue":
            intent.removes.add((name, number))
        if how == "requeue":
            self.world.model.returned[name, number] += 1
        if how == "reject" and RULES[name].forwards_to:
            intent.adds.add((DEAD, number))
        if self.mode == "tx":
            self.transaction.removes |= intent.removes
            self.transaction.adds |= intent.adds
            intent = Intent()
        calls = {
            "ack": lambda: self.channel.ack(tag),
            "requeue": lambda: self.channel.nack(tag, requeue=True),
            "reject": lambda: self.channel.reject(tag, requeue=False),
        }
        self._call(f"{how} {number} of {name}", calls[how], intent)

    # -- topology

    def purge(self) -> None:
        name = self.random.choice(tuple(QUEUES))
        self._call(f"purge {name}", lambda: self.channel.purge_queue(name), Intent(empties=name))

    def redeclare(self) -> None:
        """Delete and redeclare a queue."""
        name = self.random.choice([name for name in QUEUES if name != "late"])
        self._call(f"delete {name}", lambda: self.channel.delete_queue(name), Intent(empties=name))
        with self.world.broker._lock:  # publishers must not see the queue before it is bound
            self._call(f"declare {name}", lambda: declare(self.channel, name))

    def change_policy(self) -> None:
        """Set or delete the policy that limits a queue's length."""
        broker, length = self.world.broker, self.random.choice((None, 2, 6))
        if length is None:
            self._call("no policy", lambda: broker.delete_policy("length"))
        else:
            definition = {"max-length": length}
            self._call(
                f"at most {length}", lambda: broker.set_policy("length", "ruled", definition)
            )

    def sync(self) -> None:
        broker, model = self.world.broker, self.world.model
        newest = model.next_batch - (not broker._durability.committer.journal.has_work)
        if self._call("sync", broker.sync):
            model.confirmed(newest)

    def write_out(self) -> None:
        """Write the pending changes, which must then survive a kill unless the disk failed."""
        world = self.world
        committer = world.broker._durability.committer
        journal, progress = committer.journal, committer.writer.progress
        newest = world.model.next_batch - (not (journal.items or journal.dirty_stores))
        failed, failures = committer.failed, progress.failures
        self._call("write out", world.broker.write_out)
        if not failed and progress.failures == failures:
            world.written_out = max(world.written_out, newest)

    def sleep(self) -> None:
        self.world.scheduler.sleep(self.random.choice((0.001, 0.05, 0.3, 2)))


def declare(channel: Channel, name: str) -> None:
    """Declare a queue, and bind it."""
    channel.declare_queue(name, durable=True, arguments=QUEUES[name].arguments)
    if QUEUES[name].bound:
        channel.bind_queue(name, ALL)
    if name == RULES[LATER].forwards_to:
        channel.bind_queue(name, LATER, name)
