"""A `memory://` broker stays open as long as it has a connection or a message."""

import pytest

from minibroker_client import Connection
from minibroker_client.local.memory import brokers

pytest_plugins = ["pytester"]

URL = "memory://lifetime"


def test_messages_outlive_the_last_connection_until_they_are_consumed():
    with Connection(URL) as connection:
        hello = connection.SimpleQueue("hello")
        hello.put("unacked")
        hello.put("ready")
        hello.get(timeout=1)
    for expected in ("unacked", "ready"):
        assert brokers.names() == ["lifetime"]
        with Connection(URL) as connection:
            message = connection.SimpleQueue("hello").get(timeout=1)
            assert message.payload == expected
            message.ack()
    assert brokers.names() == []


def test_a_delayed_message_keeps_the_broker_open():
    with Connection(URL) as connection:
        channel = connection.channel()
        arguments = {"x-delayed-type": "fanout"}
        channel.declare_exchange("later", "x-delayed-message", arguments=arguments)
        channel.publish("later", "", b"1", {"headers": {"x-delay": 60_000}})
    assert brokers.names() == ["lifetime"]


def test_the_messages_of_an_exclusive_queue_end_with_their_connection():
    with Connection(URL) as connection:
        channel = connection.channel()
        channel.declare_queue("own", exclusive=True)
        channel.publish("", "own", b"1")
    assert brokers.names() == []


@pytest.mark.integration
def test_messages_end_with_their_test_unless_a_connection_stays_open(pytester):
    pytester.makepyfile("""
        import pytest
        from minibroker_client import Connection

        def put(connection):
            queue = connection.SimpleQueue("hello")
            queue.put(1)
            return queue.qsize()

        @pytest.fixture(scope="module")
        def lasting():
            with Connection("memory://lasting") as connection:
                yield connection

        @pytest.mark.parametrize("number", [1, 2])
        def test_put(lasting, number):
            with Connection("memory://") as connection:
                assert (put(connection), put(lasting)) == (1, number)
    """)
    pytester.runpytest_subprocess().assert_outcomes(passed=2)
