"""Topic routing keys that differ only in an ID share one cached route."""

import random

import pytest

from minibroker import Broker, Message, Properties

from ...support.counting import calls
from ...support.invariants import check_invariants


def test_a_new_id_does_not_walk_the_bindings():
    with Broker() as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q")
        channel.bind_queue("q", "amq.topic", "order.*.paid")
        channel.publish("amq.topic", "order.1.paid", b"")
        made = calls(lambda: channel.publish("amq.topic", "order.2.paid", b""))
        assert "TopicExchange.match" not in made
        assert channel.purge_queue("q") == 2


@pytest.mark.parametrize("seed", range(4))
def test_cached_routes_equal_fresh_ones_while_bindings_change(seed):
    rng = random.Random(seed)

    def key(words):
        return ".".join(rng.choices(words, k=rng.randrange(3)))

    with Broker() as broker:
        channel, vhost = broker.connect().channel(), broker.vhosts["/"]
        arguments = {"alternate-exchange": "amq.direct"} if seed % 2 else {}
        channel.declare_exchange("events", "topic", arguments=arguments)
        channel.bind_exchange("amq.direct", "events", "b.*")
        for name in "pqr":
            channel.declare_queue(name)
        for direct_key in ("b.1", "2"):
            channel.bind_queue("r", "amq.direct", direct_key)
        exchange, bindings = vhost.exchanges["events"], []
        for _ in range(30):
            bindings.append((rng.choice("pq"), "events", key([*"ab1*#", ""])))
            channel.bind_queue(*bindings[-1])
            if len(bindings) > 3:
                channel.unbind_queue(*bindings.pop(0))
            check_invariants(exchange)
            for _ in range(40):
                message = Message("events", key([*"ab123*#", ""]), Properties(), b"")
                fresh = vhost.router.plan(exchange, message).queues
                assert vhost.router.route(exchange, message) == fresh
