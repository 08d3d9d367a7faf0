"""The count of the messages that a length limit has dropped, and its log line."""

import pytest

from minibroker import Broker, Properties
from minibroker.management.node import Node
from minibroker.management.routes.metrics import Metrics

HOUR = 3600


def capped(broker, name="spool", **arguments):
    channel = broker.connect().channel()
    channel.declare_queue(name, durable=True, arguments={"x-max-length": 2, **arguments})
    return channel


def publish(channel, count, queue="spool"):
    for _ in range(count):
        channel.publish("", queue, b"reading", Properties(delivery_mode=2))


def dropped(broker, name="spool"):
    return broker.vhosts["/"].queues[name].dropped


def test_the_api_and_the_metrics_have_the_count(broker, api):
    channel = capped(broker)
    line = 'minibroker_queue_messages_dropped_total{vhost="/",queue="spool"} %d\n'
    assert line % 0 in Metrics(Node(broker)).aggregated()
    assert "minibroker_dropped" not in api.get("/overview")
    publish(channel, 9)
    assert api.get("/queues/%2F/spool")["messages_dropped"] == 7
    assert api.get("/overview")["minibroker_dropped"] == {
        "total": 7,
        "queues": [{"vhost": "/", "name": "spool", "messages_dropped": 7}],
    }
    assert line % 7 in Metrics(Node(broker)).aggregated()
    assert line % 7 in Metrics(Node(broker)).per_object()


@pytest.mark.parametrize(
    ("arguments", "has_confirms", "count"),
    [
        ({"x-queue-type": "quorum"}, False, 3),
        ({"x-max-length": 9, "x-max-length-bytes": 14}, True, 3),
        ({"x-dead-letter-exchange": "amq.fanout"}, False, 0),
        ({"x-dead-letter-exchange": "amq.direct"}, False, 3),  # it has no bindings
        ({"x-dead-letter-exchange": "missing"}, False, 3),
        ({"x-dead-letter-exchange": "amq.fanout", "x-overflow": "reject-publish-dlx"}, False, 0),
        ({"x-overflow": "reject-publish"}, False, 3),
        ({"x-overflow": "reject-publish"}, True, 0),  # the publisher receives a nack
        ({"x-max-length": 9, "x-message-ttl": 0}, False, 0),
    ],
)
def test_only_a_length_limit_counts(broker, arguments, has_confirms, count):
    channel = capped(broker, **arguments)
    channel.declare_queue("letters")
    channel.bind_queue("letters", "amq.fanout")
    if has_confirms:
        channel.confirm_select()
    publish(channel, 5)
    assert dropped(broker) == count


def test_a_dead_letter_that_a_full_queue_rejects_is_counted(broker):
    channel = capped(broker, **{"x-overflow": "reject-publish"})
    target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "spool"}
    channel.declare_queue("expiring", arguments={"x-message-ttl": 0, **target})
    publish(channel, 3, "expiring")
    broker.clock.advance(1)
    assert dropped(broker) == 1


def test_only_the_start_of_a_series_is_logged(broker, caplog):
    channel = capped(broker)
    for pause, lines in (0, 1), (HOUR - 1, 1), (HOUR - 1, 1), (HOUR, 2):
        broker.clock.advance(pause)
        publish(channel, 5)
        assert caplog.text.count("queue 'spool' in vhost '/' is full, and is dropping") == lines


def test_the_count_survives_a_restart_but_not_its_queue(tmp_path):
    for count in 3, 8:
        with Broker(data=tmp_path) as broker:
            publish(capped(broker), 5)
            assert dropped(broker) == count
    with Broker(data=tmp_path) as broker:
        assert broker.parameters() == {}
        channel = capped(broker)
        publish(channel, 1)
        channel.delete_queue("spool")
        capped(broker)
    with Broker(data=tmp_path) as broker:
        assert dropped(broker) == 0
