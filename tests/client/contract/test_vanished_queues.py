"""A queue that the program has declared receives its messages, also through an exchange."""

import pytest

from minibroker_client import Exchange, Producer, Queue, binding

from .clients import BlockingChannel

MATCH_ALL = {"x-match": "all", "format": "mp4", "height": 720}
ROUTES = {
    "direct": ({"routing_key": "video"}, {"routing_key": "video"}),
    "topic": ({"routing_key": "video.*.#"}, {"routing_key": "video.new"}),
    "fanout": ({"routing_key": "video"}, {"routing_key": "other"}),
    "headers": ({"arguments": MATCH_ALL}, {"headers": {"format": "mp4", "height": 720}}),
}
"""A binding and a message that matches it, by exchange type."""


class Program:
    """Declares the queue `video` in the usual way of each client, and publishes to its exchange."""

    def __init__(self, connection, kind="direct", exchange_arguments=None, **options):
        self.channel = channel = connection.default_channel()
        exchange = Exchange("media", kind, arguments=exchange_arguments)
        bound, self.message = ROUTES[kind]
        if isinstance(channel, BlockingChannel):
            bindings = [binding(Exchange("unused"), "video"), binding(exchange, **bound)]
            self.send = Producer(channel.real, exchange).publish
            self.message = {**self.message, "declare": [Queue("video", bindings, **options)]}
        else:
            channel.declare_exchange("media", kind, durable=True, arguments=exchange_arguments)
            channel.declare_queue("video", durable=True, **options)
            channel.bind_queue("video", "media", **bound)
            self.send = channel.producer("media")
        self.publish(b"first")

    def publish(self, body, **options):
        self.send(body, **{**self.message, **options})
        if isinstance(self.channel, BlockingChannel):
            self.channel.wait_for_confirms()


@pytest.mark.core
def test_a_vanished_queue_is_declared_again_behind_an_exchange(connection, endpoint):
    program = Program(connection)
    endpoint.observer.delete_queue("video")
    program.publish(b"1")
    program.publish(b"2")
    endpoint.observer.declare_queue("video", durable=True)  # Service Bus may only have purged it
    assert endpoint.take_all("video") == [b"1", b"2"]


@pytest.mark.parametrize("kind", ["topic", "fanout", "headers"])
def test_every_standard_exchange_type_leads_to_its_vanished_queue(connection, endpoint, kind):
    program = Program(connection, kind)
    endpoint.observer.delete_queue("video")
    program.publish(b"1")
    assert endpoint.take_all("video") == [b"1"]


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("direct", {"routing_key": "audio"}),
        ("topic", {"routing_key": "video"}),
        ("headers", {"headers": {"format": "mp4", "height": "720"}}),
        ("direct", {"mandatory": False}),
        ("direct", {"headers": {"x-delay": 1000}}),
    ],
)
def test_a_message_that_is_not_meant_for_the_queue_is_dropped(connection, endpoint, kind, options):
    program = Program(connection, kind)
    endpoint.observer.delete_queue("video")
    program.publish(b"1", **options)
    assert not endpoint.has_queue("video")


def test_a_queue_that_this_connection_has_unbound_stays_unbound(connection, endpoint):
    program = Program(connection)
    program.channel.unbind_queue("video", "media", "video")
    program.publish(b"1", **({"declare": []} if "declare" in program.message else {}))
    assert endpoint.take_all("video") == [b"first"]


@pytest.mark.needs(lease=False)
def test_an_alternate_exchange_receives_the_message_only_once(connection, endpoint):
    endpoint.observer.declare_queue("rest", durable=True)
    endpoint.observer.bind_queue("rest", "amq.fanout")
    program = Program(connection, exchange_arguments={"alternate-exchange": "amq.fanout"})
    endpoint.observer.delete_queue("video")
    program.publish(b"1")
    assert endpoint.take_all("rest") == [b"1"]


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
def test_a_vanished_queue_is_declared_again_with_an_outbox(client, endpoint):
    program = Program(client.connect(endpoint, buffer=True))
    endpoint.observer.delete_queue("video")
    program.publish(b"1")
    assert endpoint.take_all("video") == [b"1"]
