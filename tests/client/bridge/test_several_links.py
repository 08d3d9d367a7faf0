"""Bridges with several links, including links in both directions."""

from __future__ import annotations

from functools import partial

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare
from minibroker_client.bridge import Bridge, BridgeLink, LinkError
from minibroker_client.bridge.loops import stamps_of, with_opposites

from ...support.counting import calls
from ...support.waiting import wait_until
from .conftest import BrokerEnd, MakeLink


def test_reverse_links_become_opposites(near: BrokerEnd, far: BrokerEnd, link: MakeLink) -> None:
    up, down = link(), link(name="down", source=far.where, target=near.where, opposite=["other"])
    paired = with_opposites((up, down, link(name="also")))
    assert [each.opposite for each in paired] == [["down"], ["other", "up", "also"], ["down"]]


def test_opposites_are_detected_for_broker_objects(link: MakeLink) -> None:
    with Broker() as one, Broker() as two:
        up, down = link(source=one, target=two), link(name="down", source=two, target=one)
        paired = with_opposites((up, down, link(name="other", source="memory://b", target=one)))
    assert [each.opposite for each in paired] == [["down"], ["up"], []]


def test_two_links_with_the_same_name_are_rejected(link: MakeLink) -> None:
    with pytest.raises(LinkError, match="two links are named 'up'"):
        Bridge(link(), link())
    with pytest.raises(LinkError, match="requires at least one link"):
        Bridge()


@pytest.mark.integration
def test_bidirectional_links_do_not_loop(near: BrokerEnd, far: BrokerEnd, link: MakeLink) -> None:
    for side in (near, far):
        side.raw.call(ExchangeDeclare("all", "fanout"))
        for queue in ("out", "q"):
            side.raw.call(QueueDeclare(queue, durable=True))
            side.raw.call(QueueBind(queue, "all"))
    up = link(queue="out", exchange="all")
    down = link(name="down", source=far.where, target=near.where, queue="out", exchange="all")
    with Bridge(up, down) as bridge:
        near.publish(b"1", b"2", exchange="all")
        far.publish(b"3", exchange="all")
        wait_until(lambda: [each.forwarded for each in bridge.health().values()] == [2, 1])
        wait_until(lambda: [each.looped for each in bridge.health().values()] == [1, 2])
    assert sorted(near.bodies()) == sorted(far.bodies()) == [b"1", b"2", b"3"]
    assert (near.count("out"), far.count("out")) == (0, 0)


@pytest.mark.integration
def test_a_bridge_starts_only_once_and_reports_when_it_has_stopped(
    near: BrokerEnd, link: MakeLink
) -> None:
    bridge = Bridge(link(), link(name="second"))
    assert bridge.join(0)
    with bridge:
        with pytest.raises(RuntimeError, match="already been started"):
            bridge.start()
        assert not bridge.join(0)
    assert bridge.stop(0)
    assert [each.state for each in bridge.health().values()] == ["stopped", "stopped"]


@pytest.mark.integration
def test_links_within_one_broker_pass_messages_on_to_each_other(
    near: BrokerEnd, link: MakeLink
) -> None:
    for queue in ("next", "last"):
        near.raw.call(QueueDeclare(queue, durable=True))
    near.publish(b"1")
    first = link(target=near.where, routing_key="next")
    second = link(name="on", target=near.where, queue="next", routing_key="last")
    with Bridge(first, second) as bridge:
        wait_until(lambda: bridge.health()["on"].forwarded or bridge.health()["on"].looped)
    assert near.bodies("last") == [b"1"]


@pytest.mark.integration
def test_comparing_links_does_not_parse_their_urls_for_each_pair() -> None:
    def read(count: int) -> int:
        ways = [("memory://a", "memory://b"), ("memory://b", "memory://a")] * count
        links = [
            BridgeLink(source=source, target=target, queue=f"q{number}", exchange="e")
            for number, (source, target) in enumerate(ways)
        ]
        return calls(partial(Bridge, *links)).count("read_url")

    assert read(6) == 2 * read(3) > 0


def two_way(link, device, central, queue):
    """Return the links of a device that shares the exchange `amq.fanout` with the centre."""
    common = {"exchange": "amq.fanout", "bindings": {"amq.fanout": ""}}
    return Bridge(
        link(source=device.where, target=central.where, queue="out", **common),
        link(name="down", source=central.where, target=device.where, queue=queue, **common),
    )


def test_devices_with_the_same_link_names_receive_each_others_messages(near, far, link):
    with Broker() as broker, (other := BrokerEnd(broker)).connection:
        for device in near, other:
            device.raw.call(QueueBind("q", "amq.fanout"))
        with two_way(link, near, far, "to-1") as one, two_way(link, other, far, "to-2") as two:
            wait_until(lambda: all(it.lag == 0 for by in (one, two) for it in by.health().values()))
            near.publish(b"1", exchange="amq.fanout")
            wait_until(lambda: one.health()["down"].looped and two.health()["up"].looped)
        assert near.bodies() == other.bodies() == [b"1"]


def test_a_message_that_an_operator_moves_is_no_loop(near, far, link):
    for end in near, far:
        end.raw.call(QueueDeclare("in", durable=True))
    down = link(name="down", source=far.where, target=near.where, routing_key="in")
    with Bridge(link(routing_key="in"), down):
        far.publish(b"job")
        wait_until(lambda: near.count("in"))
        near.where.contents.move("in", "q")
        wait_until(lambda: far.count("in"))


def test_the_stamp_in_a_message_does_not_depend_on_a_secret(link):
    urls = [f"nats://{token}@127.0.0.1:1" for token in ("one-token", "another")]
    one, other = (stamps_of([link(target=url)]) for url in urls)
    assert one == other
