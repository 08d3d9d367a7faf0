"""AMQP 0-9-1 details that other clients' test suites depend on, on MiniBroker and on RabbitMQ."""

from __future__ import annotations

from minibroker import Properties
from minibroker.wire.amqp import decode_properties, spec
from minibroker.wire.amqp.frames import method_frame

from ..server.pair import publish_frames
from ..support.raw_client import RawClient


def test_channel_close_gets_no_reply_if_connection_close_follows_at_once(amqp_server):
    with RawClient(amqp_server.url) as caller:
        caller.open(1)
        caller.send(method_frame(1, spec.ChannelClose()) + method_frame(0, spec.ConnectionClose()))
        assert caller.read(1)[0].method == spec.ConnectionCloseOk()


def test_the_server_ends_the_socket_if_the_client_waits_after_close_ok(amqp_server):
    with RawClient(amqp_server.url) as caller:
        caller.open(heartbeat=1)
        caller.ask(0, spec.ConnectionClose(), spec.ConnectionCloseOk)
        caller.socket.settimeout(20)  # less than the close timeout of both servers
        assert caller.read_until_closed() == []


def test_a_key_in_both_cc_and_bcc_appears_once_in_x_death(amqp_server, name):
    queue = name("queue")
    with RawClient(amqp_server.url) as caller:
        caller.open(1)
        dead = caller.ask(1, spec.QueueDeclare("", exclusive=True), spec.QueueDeclareOk).queue
        arguments = {
            "x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead,
        }  # fmt: skip
        declare = spec.QueueDeclare(queue, exclusive=True, arguments=arguments)
        caller.ask(1, declare, spec.QueueDeclareOk)
        caller.ask(1, spec.BasicConsume(dead, no_ack=True), spec.BasicConsumeOk)
        properties = Properties(headers={"CC": ["a", "b"], "BCC": ["c", "a"]})
        caller.send(publish_frames(1, b"m", key=queue, properties=properties))
        (death,) = decode_properties(caller.read(1)[0].header)[0].headers["x-death"]
    cc = ["a", "b"] if amqp_server.version == "3.10" else ["b", "a"]
    assert death["routing-keys"] == [queue, *cc]
