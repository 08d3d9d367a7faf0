"""Checks that operations scale linearly, measured in this process's CPU time.

Each operation runs on N messages and on 10 N. A time ratio near ten means linear growth.
"""

from __future__ import annotations

import gc
import tempfile
import time
from contextlib import ExitStack
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker_client import JobClient

from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_benchmark.fixture import BenchmarkFixture

    from minibroker.model.channel import Channel

    from ...conftest import Sized

    Work = Callable[[], object]
    Prepare = Callable[["Environment", int], Work]
    Report = Callable[[list[Result]], None]

NUMBER = 5_000
ROUNDS = 3
"""The number of rounds for the small size, where noise matters more."""
PERSISTENT = Properties(delivery_mode=2)


class Environment:
    """A broker, in memory or on a data directory, that can be reopened."""

    def __init__(self, directory: str | None) -> None:
        self.directory = directory
        self.clients = ExitStack()
        self.clock = ManualClock()
        self.broker = Broker(data=directory, clock=self.clock)
        self.channel = self.broker.connect().channel()

    def reopen(self) -> None:
        """Close the broker and reopen its data directory."""
        self.broker.close()
        self.broker = Broker(data=self.directory, clock=self.clock)
        self.channel = self.broker.connect().channel()

    def job_client(self) -> JobClient:
        """Return a connected client, which `clients` closes."""
        client = self.clients.enter_context(JobClient(self.broker))
        client.job_counts("q")
        return client

    def fill(self, number: int, size: int = 0, **arguments: Any) -> Channel:
        """Declare a queue `q` that dead-letters to `dead`, and publish `number` messages to it."""
        channel = self.channel
        channel.declare_queue("dead", durable=True)
        dead_lettering = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        channel.declare_queue("q", durable=True, arguments={**dead_lettering, **named})
        body = bytes(size)
        for _ in range(number):
            channel.publish("", "q", body, PERSISTENT)
        self.broker.sync()
        return channel


# -- Acks and requeues


def multiple_acks(env: Environment, number: int) -> Work:
    """Ack each of `number` deliveries with `multiple`."""
    channel = env.fill(number)
    channel.consume("q")

    def work() -> None:
        for tag in range(1, number + 1):
            channel.ack(tag, multiple=True)

    return work


def requeuing_all(env: Environment, number: int) -> Work:
    """Requeue all deliveries to their original positions with one `nack`."""
    channel = env.fill(number)
    for _ in range(number):
        channel.get("q")
    return lambda: channel.nack(0, multiple=True)


def rejecting_all(env: Environment, number: int) -> Work:
    """Dead-letter all deliveries with one `nack`."""
    channel = env.fill(number)
    for _ in range(number):
        channel.get("q")
    return lambda: channel.nack(0, multiple=True, requeue=False)


def delivery_limit(env: Environment, number: int) -> Work:
    """Recover all deliveries of a quorum queue, so that each exceeds its delivery limit."""
    channel = env.fill(number, queue_type="quorum", delivery_limit=0)
    for _ in range(number):
        channel.get("q")
    return channel.recover


def transaction(env: Environment, number: int) -> Work:
    """Commit a transaction of `number` messages."""
    channel = env.fill(0)
    channel.tx_select()
    for _ in range(number):
        channel.publish("", "q", b"", PERSISTENT)
    return channel.tx_commit


def closing_with_much_undelivered(env: Environment, number: int) -> Work:
    """Close a connection whose channels have `number` deliveries that were never drained."""
    connection = env.fill(number).connection
    for _ in range(number // 100):
        consuming = connection.channel()
        consuming.qos(100)
        consuming.consume("q")
    return connection.close


# -- Consumers


def consumers_on_one_channel(env: Environment, number: int) -> Work:
    """Start consumers on `number / 10` queues that hold one message each."""
    channel = env.channel
    queues = [channel.declare_queue().queue for _ in range(number // 10)]
    for queue in queues:
        channel.publish("", queue, b"")
    return lambda: [channel.consume(queue) for queue in queues]


def readers_of_a_stream(env: Environment, number: int) -> Work:
    """Publish ten messages to a stream with `number / 100` consumers."""
    channel = env.channel
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    channel.qos(1000)
    for _ in range(number // 100):
        channel.consume("s")
    return lambda: [channel.publish("", "s", b"") for _ in range(10)]


def shared_prefetch(env: Environment, number: int) -> Work:
    """Publish 100 messages to `number / 100` consumers that share a channel's prefetch limit."""
    channel = env.channel
    channel.qos(1, global_=True)
    names = [channel.declare_queue().queue for _ in range(number // 100)]
    for name in names:
        channel.consume(name)
    tags = count(1)

    def work() -> None:
        for each in range(100):
            channel.publish("", names[each % len(names)], b"")
            channel.ack(next(tags))

    return work


def shared_prefetch_on_one_queue(env: Environment, number: int) -> Work:
    """Publish messages that wait for a prefetch limit shared by `number / 100` consumers."""
    channel = env.fill(0)
    channel.qos(1, global_=True)
    for _ in range(number // 100):
        channel.consume("q")
    tags = count(1)

    def work() -> None:
        for _ in range(100):
            channel.publish("", "q", b"")
            channel.publish("", "q", b"")
            channel.ack(next(tags))
            channel.ack(next(tags))

    return work


def shared_prefetch_with_another_channel(env: Environment, number: int) -> Work:
    """Run `shared_prefetch_on_one_queue` with an extra, saturated consumer on another channel."""
    work = shared_prefetch_on_one_queue(env, number)
    other = env.broker.connect().channel()
    other.qos(1)
    other.consume("q")
    env.channel.publish("", "q", b"")
    return work


# -- Time and limits


def expiry_into_another_queue(env: Environment, number: int) -> Work:
    """Expire and dead-letter `number` messages at the same instant."""
    env.fill(number, message_ttl=1000)
    return lambda: env.clock.advance("2s")


def delayed_to_one_time(env: Environment, number: int) -> Work:
    """Release `number` messages from a delayed exchange at the same instant."""
    channel = env.fill(0)
    channel.declare_exchange("x", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("q", "x", "")
    delayed = Properties(headers={"x-delay": 1000})
    for _ in range(number):
        channel.publish("x", "", b"", delayed)
    return lambda: env.clock.advance("2s")


def shorter_limit(env: Environment, number: int) -> Work:
    """Apply a policy that shortens a queue of `number` messages to ten."""
    env.fill(number)
    return lambda: env.broker.set_policy("p", "^q$", {"max-length": 10})


def dead_letter_chain(env: Environment, number: int) -> Work:
    """Publish a message that is dead-lettered through a chain of `number / 50` queues."""
    channel, queues = env.channel, number // 50
    for each in range(queues):
        dead_lettering = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": str(each + 1)}
        arguments: dict[str, int | str] = {"x-max-length": 0, **dead_lettering}
        channel.declare_queue(str(each), durable=True, arguments=arguments)
    channel.declare_queue(str(queues), durable=True)

    def work() -> None:
        channel.publish("", "0", b"", PERSISTENT)
        env.broker.sync()

    return work


def unrelated_policy(env: Environment, number: int) -> Work:
    """Apply a policy that does not match a byte-limited queue of `number` messages."""
    env.fill(number, size=1000, max_length_bytes=1 << 40)
    return lambda: env.broker.set_policy("p", "^other$", {"max-length": 10})


def policy_per_queue(env: Environment, number: int) -> Work:
    """Declare `number / 10` queues, each followed by its own policy."""

    def work() -> None:
        for name in map("tenant.{}.jobs".format, range(number // 10)):
            env.channel.declare_queue(name, durable=True)
            env.broker.set_policy(name, f"^{name}$", {"max-length": 10})

    return work


# -- Jobs


def listing_jobs(env: Environment, number: int, delay: int | None = None) -> Work:
    """List `number` jobs."""
    client = env.job_client()
    client.send_many("q", range(number), delay=delay)
    return lambda: sum(1 for _ in client.jobs("q"))


def listing_delayed_jobs(env: Environment, number: int) -> Work:
    """Run `listing_jobs` with jobs that are due in an hour."""
    return listing_jobs(env, number, 3600)


def delayed_sends(env: Environment, number: int) -> Work:
    """Send `number / 5` jobs with different delays, one per millisecond."""
    client = env.job_client()

    def work() -> None:
        for each in range(number // 5):
            client.send("q", each, delay=60 + each % 977 * 3.001)
            env.clock.advance("1ms")

    return work


def expiring_jobs(env: Environment, number: int, delay: int | None = None) -> Work:
    """Let `number` jobs expire into another queue, and store that."""
    env.fill(0, message_ttl=1000)
    env.job_client().send_many("q", range(number), delay=delay)
    return lambda: (env.clock.advance("5s"), env.broker.sync())


def expiring_delayed_jobs(env: Environment, number: int) -> Work:
    """Run `expiring_jobs` with jobs that first fall due."""
    return expiring_jobs(env, number, 3)


def job_calls_beside_other_queues(env: Environment, number: int) -> Work:
    """Count, find and cancel jobs a hundred times beside `number / 10` other job queues."""
    for each in range(number // 10):
        env.channel.declare_queue(f"tenant{each}.dead")
    client = env.job_client()
    job_id = client.send("q", 1)
    return lambda: [
        (client.job_counts("q"), client.job("q", job_id), client.cancel("q", "missing"))
        for _ in range(100)
    ]


# -- Exchanges


def growing_exchange(env: Environment, number: int, kind: str = "x-consistent-hash") -> Work:
    """Bind `number / 10` queues to an exchange, and publish a message after each binding."""
    channel = env.channel
    channel.declare_exchange("x", kind)
    names = [channel.declare_queue().queue for _ in range(number // 10)]

    def work() -> None:
        for name in names:
            headers = {"region": "eu", "tenant": name}
            channel.bind_queue(name, "x", "1", headers)
            channel.publish("x", name, b"", Properties(headers=headers))

    return work


def growing_headers_exchange(env: Environment, number: int) -> Work:
    """Run `growing_exchange` with bindings that share one header and differ in another."""
    return growing_exchange(env, number, "headers")


# -- Deleting and reopening


def purging(env: Environment, number: int) -> Work:
    """Purge a queue of `number` messages."""
    channel = env.fill(number)
    return lambda: channel.purge_queue("q")


def deleting_bound_queues(env: Environment, number: int) -> Work:
    """Delete `number / 10` queues, each bound to a topic exchange."""
    channel = env.channel
    names = [channel.declare_queue().queue for _ in range(number // 10)]
    for name in names:
        channel.bind_queue(name, "amq.topic", f"a.{name}.#")
    return lambda: [channel.delete_queue(name) for name in names]


def deleting_a_virtual_host(env: Environment, number: int) -> Work:
    """Delete a virtual host with `number` messages in `number / 100` queues."""
    env.broker.add_vhost("v")
    channel = env.broker.connect("v").channel()
    names = [channel.declare_queue(durable=True).queue for _ in range(number // 100)]
    for each in range(number):
        channel.publish("", names[each % len(names)], b"", PERSISTENT)
    return lambda: env.broker.delete_vhost("v")


def opening(env: Environment, number: int) -> Work:
    """Reopen a data directory with `number` messages, a tenth of which were delivered."""
    channel = env.fill(number)
    for _ in range(number // 10):
        channel.get("q")
    return env.reopen


def opening_many_queues(env: Environment, number: int) -> Work:
    """Reopen a data directory with `number / 10` queues of ten messages each."""
    channel = env.channel
    for each in range(number // 10):
        channel.declare_queue(str(each), durable=True)
        for _ in range(10):
            channel.publish("", str(each), b"", PERSISTENT)
    env.broker.sync()
    return env.reopen


def opening_many_policies(env: Environment, number: int) -> Work:
    """Reopen a data directory with `number / 10` queues and a policy for each."""
    policy_per_queue(env, number)()
    return env.reopen


def fanout_after_a_restart(env: Environment, number: int) -> Work:
    """After a restart, read ten fanned-out messages from each of `number / 100` queues."""
    channel = env.channel
    names = [str(each) for each in range(number // 100)]
    for name in names:
        channel.declare_queue(name, durable=True)
        channel.bind_queue(name, "amq.fanout", "")
    for _ in range(10):
        channel.publish("amq.fanout", "", b"", PERSISTENT)
    env.reopen()
    return lambda: [env.channel.get(name) for name in names for _ in range(10)]


JOBS: list[Prepare] = [
    listing_jobs, listing_delayed_jobs, delayed_sends, expiring_jobs, expiring_delayed_jobs,
]  # fmt: skip
IN_MEMORY: list[Prepare] = [
    multiple_acks, requeuing_all, rejecting_all, delivery_limit, transaction,
    closing_with_much_undelivered, consumers_on_one_channel, readers_of_a_stream, shared_prefetch,
    shared_prefetch_on_one_queue, shared_prefetch_with_another_channel,
    expiry_into_another_queue, delayed_to_one_time, shorter_limit, dead_letter_chain,
    purging, deleting_bound_queues, deleting_a_virtual_host,
    policy_per_queue, growing_exchange, growing_headers_exchange, *JOBS,
]  # fmt: skip
ON_DISK: list[Prepare] = [
    requeuing_all, rejecting_all, transaction, expiry_into_another_queue, shorter_limit,
    dead_letter_chain, purging, opening, opening_many_queues, fanout_after_a_restart,
    opening_many_policies, *JOBS,
]  # fmt: skip
CONSTANT: list[Prepare] = [unrelated_policy, job_calls_beside_other_queues]
"""Operations whose time does not depend on the size, so their ratio is near one."""


def seconds(prepare: Prepare, number: int, on_disk: bool, rounds: int = 1) -> float:
    """Return the shortest CPU time of an operation over several rounds."""
    least = float("inf")
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            env = Environment(f"{directory}/data" if on_disk else None)
            work = prepare(env, number)
            gc.collect()
            begun = time.process_time()
            work()
            least = min(least, time.process_time() - begun)
            env.clients.close()
            env.broker.close()
    return least


@pytest.mark.parametrize(
    ("prepare", "on_disk"),
    [(each, False) for each in IN_MEMORY + CONSTANT] + [(each, True) for each in ON_DISK],
    ids=lambda value: value.__name__ if callable(value) else "log" if value else "memory",
)
def bench_growth(
    prepare: Prepare, on_disk: bool, report: Report, sized: Sized, benchmark: BenchmarkFixture
) -> None:
    """Compare an operation's time on N messages with its time on ten times as many."""
    number = max(sized(NUMBER), 100)

    def grow() -> tuple[float, float]:
        small = seconds(prepare, number, on_disk, ROUNDS if benchmark.enabled else 1)
        return small, seconds(prepare, 10 * number, on_disk)

    small, large = benchmark.pedantic(grow, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    where = ", on disk" if on_disk else ""
    case = f"growth, {prepare.__name__.replace('_', ' ')}{where}"
    growth = Spread.of([large / small])
    per_message = large / number / 10, small / number
    report([Result(case, growth, "a tenth of the size", *per_message, cost=True)])
