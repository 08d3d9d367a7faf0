"""A request that the server recognizes by its bytes behaves like one that it decodes."""

from minibroker.server.native.repeated import MAX_REQUESTS
from minibroker.wire.amqp import spec
from minibroker.wire.native import GOT, PUBLISH, method_frame

GET = spec.BasicGet("q")


def test_repeated_gets_return_successive_messages_however_they_are_split(native):
    data = method_frame(1, GET)
    bodies = [b"%d" % cut for cut in range(len(data))]
    native.publish(1, *bodies)
    for cut, body in enumerate(bodies):
        [reply] = native.raw(data[:cut]) + native.raw(data[cut:])
        assert (reply[0], reply[-1]) == (GOT, body)
    assert type(native.ask(1, GET)) is spec.BasicGetEmpty


def test_every_repeated_flow_is_a_receipt(native):
    for _ in range(3):
        native.server.awaits_receipt = False
        assert type(native.ask(1, spec.ChannelFlow(active=True))) is spec.ChannelFlowOk
        assert native.server.awaits_receipt


def test_a_failed_repeated_get_closes_the_channel_and_the_next_is_ignored(native):
    native.ask(1, GET)
    native.ask(1, spec.QueueDelete("q"))
    close = native.ask(1, GET)
    assert (close.reply_code, close.class_id, close.method_id) == (404, 60, 70)
    assert native.send_method(1, GET) == []


def test_a_repeated_get_requires_an_open_channel(native):
    native.ask(1, GET)
    native.ask(1, spec.ChannelClose())
    [[_, _, close]] = native.send_method(1, GET)
    assert close.reply_code == 504


def test_a_repeated_get_may_not_interrupt_a_body(native):
    native.ask(1, GET)
    native.send([PUBLISH, 1, [["", "q", b"", False], 10]])
    [[_, _, close]] = native.send_method(1, GET)
    assert close.reply_code == 505


def test_the_number_of_recognized_requests_is_bounded(native):
    for name in map(str, range(MAX_REQUESTS + 1)):
        native.declare(name)
        native.ask(1, spec.BasicGet(name))
    assert len(native.server.repeated._requests) <= MAX_REQUESTS
