"""Which values a headers exchange treats as equal, on MiniBroker and on a real RabbitMQ."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ..server.pair import publish_frames
from ..support.header_values import VALUES, matching
from ..support.raw_client import RawClient

if TYPE_CHECKING:
    from collections.abc import Callable

    from ..support.servers.base import AmqpServer


@pytest.mark.parametrize(
    ("mode", "header"), [("all", "h"), ("any", "h"), ("all-with-x", "x-h"), ("any-with-x", "x-h")]
)
def test_each_header_type_matches_values_with_the_same_content(
    amqp_server: AmqpServer, name: Callable[[str], str], mode: str, header: str
) -> None:
    exchange = name("exchange")
    queues = {bound: name(bound) for bound in VALUES}
    with RawClient(amqp_server.url) as caller:
        caller.open(1)
        caller.ask(1, spec.ExchangeDeclare(exchange, "headers"), spec.ExchangeDeclareOk)
        for bound, queue in queues.items():
            caller.ask(1, spec.QueueDeclare(queue, exclusive=True), spec.QueueDeclareOk)
            arguments = {"x-match": mode, header: VALUES[bound]}
            caller.ask(1, spec.QueueBind(queue, exchange, "", False, arguments), spec.QueueBindOk)
        for published, value in VALUES.items():
            properties = Properties(headers={header: value})
            caller.send(
                publish_frames(1, published.encode(), exchange=exchange, properties=properties)
            )
        for bound, queue in queues.items():
            assert get_all(caller, queue) == matching(bound, amqp_server.version), bound
        caller.ask(1, spec.ExchangeDelete(exchange), spec.ExchangeDeleteOk)
        caller.close_gracefully()


def get_all(caller: RawClient, queue: str) -> set[str]:
    """Empty a queue and return its message bodies."""
    bodies: set[str] = set()
    while True:
        caller.send(method_frame(1, spec.BasicGet(queue, no_ack=True)))
        (reply,) = caller.read(1)
        if isinstance(reply.method, spec.BasicGetEmpty):
            return bodies
        bodies.add(reply.body.decode())
