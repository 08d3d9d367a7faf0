"""`minibroker tour`: a narrated demonstration with real messages on an in-process broker.

Each scene performs some operations, prints the result and compares it with the expected one, so the
tour also serves as a self-test.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from minibroker_client import Connection, Consumer, Exchange, Message, Producer, Queue

from .. import __version__
from ..broker.broker import Broker
from ..clock import ManualClock
from ..core.local import LocalConnection
from ..model.channel import Channel
from ..model.events import Confirmed, Returned
from ..model.queues import Entry
from ..wire.fields import Table
from ..wire.properties import Properties


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Set up `minibroker tour`, which takes no arguments."""
    parser.description = (
        "Run a guided tour of MiniBroker in this process, without a server. The tour "
        "publishes, routes, expires, dead-letters and redelivers real messages, and prints "
        "the results."
    )
    parser.epilog = "Exit status: 0 if all results were as expected, 1 if not, 2 for a usage error."
    parser.set_defaults(run=lambda _: 1 if run() else 0)


class Tour:
    """A broker with a manual clock, and the output of the narration.

    `write` is called with each line. `mismatches` collects the results that differed from the
    expected ones.
    """

    def __init__(self, write: Callable[[str], object] = print) -> None:
        self.write = write
        self.clock = ManualClock()
        self.broker = Broker(clock=self.clock)
        self.mismatches: list[str] = []

    def narrate(self, text: str) -> None:
        """Print a line of narration."""
        self.write(f"   {text}")

    def show(self, label: str, received: object, expected: object) -> None:
        """Print a result, and record a mismatch if it differs from the expected value."""
        self.write(f"   {label + ':':<34} {_format_value(received)}")
        if received != expected:
            self.mismatches.append(
                f"{label}: {_format_value(received)} instead of {_format_value(expected)}"
            )
            self.write(f"   {'!! expected:':<34} {_format_value(expected)}")


def _format_value(value: object) -> str:
    return ", ".join(map(str, value)) or "nothing" if isinstance(value, list) else str(value)


def _received(connection: LocalConnection) -> list[Entry]:
    """Drain a connection's delivery queue and return the delivered entries."""
    items = [connection.drain(timeout=0) for _ in range(len(connection.delivery_queue))]
    return [item for item in items if isinstance(item, Entry)]


def _drain(connection: Connection) -> None:
    """Dispatch all pending deliveries to the consumers of a client connection."""
    with suppress(TimeoutError):
        while True:
            connection.drain_events(timeout=0)


# -- Scenes


def _routing(tour: Tour) -> None:
    with tour.broker.connect() as connection:
        channel = connection.channel()
        for exchange, kind in (("jobs", "direct"), ("orders", "topic"), ("files", "headers")):
            channel.declare_exchange(exchange, kind)
        for queue, exchange, key, arguments in (
            ("mail", "jobs", "mail", None),
            ("europe", "orders", "order.eu.#", None),
            ("payments", "orders", "order.*.paid", None),
            ("pictures", "files", "", {"x-match": "all", "kind": "picture", "size": "big"}),
        ):
            channel.declare_queue(queue)
            channel.bind_queue(queue, exchange, key, arguments)
        big = {"kind": "picture", "size": "big"}
        for exchange, key, headers, expected in (
            ("jobs", "mail", None, ["mail"]),
            ("orders", "order.eu.paid", None, ["europe", "payments"]),
            ("orders", "order.us.paid", None, ["payments"]),
            ("orders", "order.us.late.paid", None, []),
            ("files", "", big, ["pictures"]),
            ("files", "", {**big, "size": "small"}, []),
        ):
            channel.publish(exchange, key, b"hello", Properties(headers=headers))
            queues = ["mail", "europe", "payments", "pictures"]
            arrived = [name for name in queues if channel.get(name, no_ack=True)]
            label = key or " ".join(f"{name}={value}" for name, value in (headers or {}).items())
            tour.show(f"{exchange} <- {label}", arrived, expected)


def _redelivery(tour: Tour) -> None:
    mail = Queue("letters", Exchange("post"), routing_key="letter")
    seen: list[str] = []

    def handle(body: Any, message: Message) -> None:
        again = message.delivery_info["redelivered"]
        seen.append(f"{body['to']}{' (redelivered)' if again else ''}")
        if body["to"] == "Ada" and not again:
            message.requeue()
        else:
            message.ack()

    with Connection(tour.broker) as connection:
        producer = Producer(connection, exchange=mail.exchange, routing_key="letter")
        for name in ("Ada", "Grace"):
            producer.publish({"to": name}, declare=[mail])
        tour.narrate("published letters to Ada and to Grace; Ada's is requeued the first time")
        with Consumer(connection, mail, callbacks=[handle], prefetch_count=1):
            _drain(connection)
        tour.show("the consumer received", seen, ["Ada", "Ada (redelivered)", "Grace"])
        tour.show("messages left in the queue", mail(connection).queue_declare(passive=True)[1], 0)


def _expiry(tour: Tour) -> None:
    with tour.broker.connect() as connection:
        channel = connection.channel()
        channel.declare_exchange("late", "fanout")
        channel.declare_queue("expired")
        channel.bind_queue("expired", "late")
        channel.declare_queue("inbox", arguments={"x-dead-letter-exchange": "late"})
        channel.publish("", "inbox", b"milk", Properties(expiration="2000"))
        channel.publish("", "inbox", b"honey")
        tour.narrate("milk has a TTL of 2000 ms and honey has none; advancing the clock by 1999 ms")
        tour.clock.advance("1999ms")
        tour.show("ready in inbox, expired", _ready(channel, "inbox", "expired"), [2, 0])
        tour.narrate("advancing the clock by 1 ms")
        tour.clock.advance("1ms")
        tour.show("ready in inbox, expired", _ready(channel, "inbox", "expired"), [1, 1])
        got = channel.get("expired", no_ack=True)
        message = got.entry.message if got else None
        tour.show("dead-lettered message", message and message.body.decode(), "milk")
        deaths = message.headers["x-death"] if message else None
        death = deaths[0] if isinstance(deaths, list) else None
        row = death if isinstance(death, dict) else {}
        for field, expected in (
            ("reason", "expired"),
            ("queue", "inbox"),
            ("count", 1),
            ("original-expiration", "2000"),
        ):
            tour.show(f"x-death {field}", row.get(field), expected)


def _ready(channel: Channel, *queues: str) -> list[int]:
    """Return the number of ready messages in each queue."""
    return [channel.declare_queue(queue, passive=True).message_count for queue in queues]


RETRY_DELAYS = {"1m": 60, "9m": 540, "20m": 1200}
"""The delay of each retry in seconds, by the suffix of its wait queue."""


def _retries(tour: Tour) -> None:
    clock, began = tour.clock, time.perf_counter()
    start = clock.now()
    tries: list[str] = []
    work = Queue("work")
    rungs = [
        Queue(
            f"work.wait.{name}",
            message_ttl=seconds,
            queue_arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work"},
        )
        for name, seconds in RETRY_DELAYS.items()
    ]

    def attempt(body: Any, message: Message) -> None:
        number = message.headers.get("attempt", 0)
        tries.append(f"{(clock.now() - start) // 60_000} min")
        if number < len(rungs):
            headers = {"attempt": number + 1}
            rung = rungs[number]
            producer.publish(body, routing_key=rung.name, headers=headers, declare=[rung])
        message.ack()

    with Connection(tour.broker) as connection, Consumer(connection, work, callbacks=[attempt]):
        producer = Producer(connection)
        producer.publish("call the dentist", routing_key="work")
        tour.narrate(
            f"a job that always fails is retried after delays of {', '.join(RETRY_DELAYS)}"
        )
        for _ in range(30):
            _drain(connection)
            clock.advance("1m")
        _drain(connection)
    tour.show("attempts at", tries, ["0 min", "1 min", "10 min", "30 min"])
    tour.show("minutes on the broker's clock", (clock.now() - start) // 60_000, 30)
    tour.narrate(f"this took {(time.perf_counter() - began) * 1000:.1f} ms of real time")


def _priorities(tour: Tour) -> None:
    with tour.broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("calls", arguments={"x-max-priority": 9})
        for name, priority in (("a", 1), ("b", 9), ("c", 1), ("d", 5), ("e", 99)):
            channel.publish("", "calls", name.encode(), Properties(priority=priority))
        tour.narrate(
            "published with priorities a=1, b=9, c=1, d=5, e=99 (the queue's maximum is 9)"
        )
        channel.consume("calls", no_ack=True)
        bodies = [entry.message.body.decode() for entry in _received(connection)]
        tour.show("the consumer received", bodies, ["b", "e", "d", "a", "c"])


def _publishers(tour: Tour) -> None:
    with tour.broker.connect() as connection:
        channel = connection.channel()
        limits: Table = {"x-max-length": 2, "x-overflow": "reject-publish"}
        channel.declare_queue("small", arguments=limits)
        channel.confirm_select()
        for body in (b"1", b"2", b"3"):
            channel.publish("", "small", body)
        tour.narrate("published 3 messages in confirm mode to a queue with a maximum length of 2")
        channel.publish("", "nowhere", b"4", mandatory=True)
        tour.narrate("then published a mandatory message to a queue that does not exist")
        received: list[str] = []
        while connection.delivery_queue:
            event = connection.drain(timeout=0)
            if isinstance(event, Confirmed):
                received.append(f"{event.tag} {'confirmed' if event.ok else 'nacked'}")
            elif isinstance(event, Returned):
                received.append(f"{event.message.body.decode()} returned {event.reply_text}")
        tour.show(
            "the publisher received", received[:3], ["1 confirmed", "2 confirmed", "3 nacked"]
        )
        tour.show("and then", received[3:], ["4 returned NO_ROUTE", "4 confirmed"])


def _stream(tour: Tour) -> None:
    with tour.broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("news", durable=True, arguments={"x-queue-type": "stream"})
        for body in (b"one", b"two", b"three"):
            channel.publish("", "news", body)
        channel.qos(10)  # stream consumers require a prefetch limit
        for reader, offset in (
            ("first reader", "first"),
            ("second reader", "first"),
            ("third reader", 1),
        ):
            channel.consume("news", tag=reader, arguments={"x-stream-offset": offset})
            bodies = [entry.message.body.decode() for entry in _received(connection)]
            expected = ["one", "two", "three"] if offset == "first" else ["two", "three"]
            tour.show(f"{reader}, from {offset}", bodies, expected)
        tour.show("still in the stream", _ready(channel, "news"), [3])


SCENES: dict[str, Callable[[Tour], None]] = {
    "Routing: exchanges route each message by its routing key or headers": _routing,
    "Redelivery: a requeued message is delivered again (Kombu-style client)": _redelivery,
    "Expiry: a message whose TTL runs out is dead-lettered with an x-death header": _expiry,
    "Retries: 30 minutes of delayed retries take milliseconds on a manual clock": _retries,
    "Priorities: the highest priority first, in publish order within a priority": _priorities,
    "Publisher confirms: acks, a nack and a returned message": _publishers,
    "Streams: messages stay after they are read, and each consumer chooses its offset": _stream,
}
"""The scenes of the tour in order, by title."""


def run(write: Callable[[str], object] = print) -> list[str]:
    """Run all scenes and return the mismatches; an empty list means success.

    `write` is called with each line of the narration.
    """
    tour = Tour(write)
    with tour.broker as broker:
        write(f"MiniBroker {__version__} (in-process, profile {broker.profile.name})")
        for number, (title, scene) in enumerate(SCENES.items(), start=1):
            write(f"\n{number}. {title}")
            scene(tour)
    if tour.mismatches:
        write("\nSome results were not as expected:")
        for mismatch in tour.mismatches:
            write(f"   {mismatch}")
    else:
        write("\nAll results were as expected.")
    return tour.mismatches
