"""Peeking at messages changes no state, and its cost depends only on the page size."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.errors import ConnectionForced, NotFound
from minibroker.model.queues.paged import PAGE_ENTRIES

from ..restarts import PERSISTENT, RestartableBroker, persistent

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from minibroker import Broker, ManualClock
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table


def pages(broker: Broker, queue: str, count: int, unacked: bool = False) -> list[list[int]]:
    """Return the message numbers on each page of a queue."""
    found, after = [], None
    while not found or after is not None:
        page = broker.contents.peek(queue, count=count, after=after, unacked=unacked)
        found.append([message.number for message in page.messages])
        after = page.next
    return found


def bodies(broker: Broker, queue: str, **asked: int | str) -> list[str]:
    """Return the bodies on one page."""
    return [each.body.decode() for each in broker.contents.peek(queue, **asked).messages]


def drained(channel: Channel, queue: str) -> list[tuple[str, bool]]:
    """Consume all messages, and return each body with its redelivered flag."""
    found = []
    while (got := channel.get(queue, no_ack=True)) is not None:
        found.append((got.entry.message.body.decode(), got.entry.redelivered))
    return found


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_peek_does_not_change_order_flags_or_deadlines(
    broker: Broker, channel: Channel, clock: ManualClock, kind: str
) -> None:
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    for body in (b"a", b"b", b"c"):
        channel.publish("", "q", body, Properties(expiration="1000"))
    got = channel.get("q")
    assert got is not None
    channel.reject(got.entry.tag, requeue=True)
    before = [broker.contents.peek("q") for _ in range(3)]
    assert before[0] == before[1] == before[2]
    first = next(each for each in before[0].messages if each.body == b"a")
    assert (first.redelivered, first.deliveries) == (True, 1 if kind == "quorum" else 0)
    assert first.expires_in == 1000
    clock.advance("400ms")
    assert broker.contents.peek("q").messages[0].expires_in == 600
    assert sorted(drained(channel, "q")) == [("a", True), ("b", False), ("c", False)]


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments", [{}, {"x-max-priority": 9}, {"x-queue-type": "quorum"}, {"x-queue-type": "stream"}]
)
def test_pages_of_any_queue_show_everything_once_and_in_order(
    world: RestartableBroker, arguments: Table
) -> None:
    channel = world.channel()
    channel.declare_queue("q", durable=True, arguments=arguments)
    count = 12 * PAGE_ENTRIES
    for number in range(count):
        channel.publish("", "q", b"%d" % number, persistent(priority=number % 3))
        if number % PAGE_ENTRIES == 0:
            world.broker.sync()
    shown = []
    after: str | None = None
    while not shown or after is not None:
        page = world.broker.contents.peek("q", count=100, after=after)
        shown += [each.body.decode() for each in page.messages]
        after = page.next
    if "x-queue-type" in arguments and arguments["x-queue-type"] == "stream":
        assert shown == [str(number) for number in range(count)]
    else:
        channel.close()
        assert sorted(shown, key=int) == [str(number) for number in range(count)]
        if arguments.get("x-queue-type") != "quorum":  # it interleaves the priorities
            assert shown == world.drained("q")


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments", [{}, {"x-max-priority": 9}, {"x-queue-type": "quorum"}, {"x-queue-type": "stream"}]
)
def test_a_search_examines_every_message_of_a_paged_out_queue_once(
    world: RestartableBroker, arguments: Table
) -> None:
    channel = world.channel()
    channel.declare_queue("q", durable=True, arguments=arguments)
    count = 12 * PAGE_ENTRIES
    for number in range(count):
        channel.publish("", "q", b"%d" % number, persistent(priority=number % 3))
        if number % PAGE_ENTRIES == 0:
            world.broker.sync()
    contents = world.broker.contents
    found, scanned, after = [], 0, None
    while not scanned or after is not None:
        page = contents.peek("q", count=7, after=after, where=lambda it: it.body.endswith(b"07"))
        found += page.messages
        scanned, after = scanned + page.scanned, page.next
    assert (sorted(int(each.body) for each in found), scanned) == ([*range(107, count, 100)], count)
    assert all(contents.find("q", each.number).body == each.body for each in found)


def test_other_threads_can_publish_while_a_search_examines_a_message(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.declare_queue("other")
    channel.publish("", "q", b"")
    with ThreadPoolExecutor(1) as pool:
        broker.contents.peek(
            "q", where=lambda _: pool.submit(channel.publish, "", "other", b"x").result(30)
        )
    assert bodies(broker, "other") == ["x"]


@pytest.mark.integration
def test_a_page_in_the_middle_reads_little_of_a_long_backlog(
    world: RestartableBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    for number in range(20 * PAGE_ENTRIES):
        channel.publish("", "q", b"%d" % number, PERSISTENT)
        if number % PAGE_ENTRIES == 0:
            world.broker.sync()
    read: list[int] = []
    log = world.committer.log
    before = log.read

    def counted(positions: Sequence[int]) -> Iterable[tuple[int, bytes]]:
        read.append(len(positions))
        return before(positions)

    monkeypatch.setattr(log, "read", counted)
    assert bodies(world.broker, "q", count=10, after=10 * PAGE_ENTRIES) == [
        str(10 * PAGE_ENTRIES + number) for number in range(10)
    ]
    assert 10 <= sum(read) <= 32


def test_next_page_continues_correctly_after_messages_are_removed(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q")
    for number in range(10):
        channel.publish("", "q", b"%d" % number)
    page = broker.contents.peek("q", count=4)
    for _ in range(6):
        channel.get("q", no_ack=True)
    channel.publish("", "q", b"new")
    assert page.next is not None
    assert bodies(broker, "q", after=page.next) == ["6", "7", "8", "9", "new"]
    assert bodies(broker, "q", after=9) == ["9", "new"]


def test_unacked_messages_are_listed_on_request(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q")
    for number in range(5):
        channel.publish("", "q", b"%d" % number)
    channel.qos(2)
    channel.consume("q", tag="worker")
    assert bodies(broker, "q") == ["2", "3", "4"]
    shown = broker.contents.peek("q", unacked=True).messages
    assert [(each.body, each.state, each.consumer) for each in shown[:3]] == [
        (b"0", "unacked", "worker"),
        (b"1", "unacked", "worker"),
        (b"2", "ready", None),
    ]
    assert pages(broker, "q", 1, unacked=True) == [[1], [2], [3], [4], [5]]


def test_delayed_retries_are_listed_with_their_due_time(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker(profile="rabbitmq-4.3")
    channel = broker.connect().channel()
    retry = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 5000}
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum", **retry})
    channel.publish("", "q", b"later")
    got = channel.get("q")
    assert got is not None
    channel.reject(got.entry.tag, requeue=True)
    clock.advance("2s")
    assert broker.contents.peek("q").messages == []
    (shown,) = broker.contents.peek("q", unacked=True).messages
    assert (shown.state, shown.due_in, shown.body) == ("delayed", 3000, b"later")
    assert broker.contents.delete("q", [shown.number]).count == 1
    clock.advance("1h")
    assert channel.get("q") is None


def test_delayed_exchange_lists_its_messages_with_their_due_time(
    broker: Broker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    for delay in (3000, 1000, 2000):
        channel.publish("later", "k", b"%d" % delay, Properties(headers={"x-delay": delay}))
    clock.advance("500ms")
    page = broker.contents.peek_held("later", count=2)
    assert [(each.body, each.due_in) for each in page.messages] == [(b"1000", 500), (b"2000", 1500)]
    rest = broker.contents.peek_held("later", after=page.next)
    assert [each.body for each in rest.messages] == [b"3000"]
    assert broker.contents.peek_held("amq.direct").messages == []


def test_truncated_bodies_report_their_full_size(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"0123456789")
    (shown,) = broker.contents.peek("q", truncate=4).messages
    assert (shown.body, shown.size) == (b"0123", 10)


def test_a_page_ends_early_where_bodies_are_large(
    broker: Broker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker.core.contents.peek.MAX_PAGE_BYTES", 1000)
    channel.declare_queue("q")
    for _ in range(10):
        channel.publish("", "q", bytes(400))
    assert pages(broker, "q", 10) == [[1, 2, 3], [4, 5, 6], [7, 8, 9], [10]]


@pytest.mark.parametrize("wrong", [{"count": 0}, {"after": "x"}, {"after": ""}, {"truncate": -1}])
def test_invalid_paging_arguments_are_rejected(
    broker: Broker, channel: Channel, wrong: dict[str, int | str]
) -> None:
    channel.declare_queue("q")
    with pytest.raises(ValueError, match=r"not|neither"):
        broker.contents.peek("q", **wrong)


def test_unknown_object_is_named_in_the_error(broker: Broker) -> None:
    with pytest.raises(NotFound, match="no queue 'q' in vhost '/'"):
        broker.contents.peek("q")
    with pytest.raises(NotFound, match="no exchange 'e'"):
        broker.contents.peek_held("e")
    with pytest.raises(KeyError, match="no vhost 'v'"):
        broker.contents.peek("q", vhost="v")


def test_peek_fails_on_a_closed_broker(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q")
    broker.close()
    with pytest.raises(ConnectionForced, match="the broker is closed"):
        broker.contents.peek("q")


@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 5}, {"x-queue-type": "quorum"}])
def test_page_can_start_after_a_message_number(broker, channel, arguments):
    channel.declare_queue("q", durable=True, arguments=arguments)
    for body in (b"a", b"b", b"c", b"d"):
        channel.publish("", "q", body, Properties(priority=3))
    gone, back = channel.get("q", no_ack=True).entry, [channel.get("q").entry for _ in "bc"]
    channel.nack(back[-1].tag, multiple=True)

    def behind(number):
        return [each.body for each in broker.contents.peek("q", after=number).messages]

    assert behind(broker.contents.peek("q").messages[0].number) == [b"c", b"d"]
    assert behind(gone.seq) == [b"d"]
