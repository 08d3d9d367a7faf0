"""With default settings, a publish that returns has arrived, and any other one raises."""

from contextlib import suppress
from uuid import uuid4

import pytest

from minibroker_client import Queue
from minibroker_client.exceptions import (
    MessageNacked,
    MessageReturned,
    NotFound,
    PreconditionFailed,
    RecoverableConnectionError,
)

from ...support.waiting import wait_until
from .clients import BlockingChannel, BlockingClient

FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}
blocking_only = pytest.mark.parametrize("client", ["blocking"], indirect=True)


@pytest.fixture
def default(connection):
    """Return a channel with the client's default settings, which has declared the queue `q`."""
    channel = connection.channel(confirm=not isinstance(connection.client, BlockingClient))
    channel.declare_queue("q", durable=True)
    return channel


def bodies_of(error):
    return [each.message.body for each in error.failed_messages]


@pytest.mark.core
@pytest.mark.parametrize(
    ("exchange", "key", "mandatory", "expected"),
    [
        pytest.param("shpo", "q", None, NotFound, id="missing exchange"),
        pytest.param("", "odrers", None, MessageReturned, id="missing queue"),
        pytest.param("amq.direct", "q", True, MessageReturned, id="mandatory"),
    ],
)
def test_a_refusal_is_raised_by_the_publish(
    connection, default, exchange, key, mandatory, expected
):
    with pytest.raises(expected) as raised:
        default.publish(exchange, key, b"1", mandatory=mandatory)
    if isinstance(default, BlockingChannel):
        assert [each[:2] for each in raised.value.failed_messages] == [(exchange, key)]
        assert bodies_of(raised.value) == [b"1"]


@pytest.mark.core
@pytest.mark.needs("length_limit")
def test_a_full_queue_is_reported(connection, default, endpoint):
    default.declare_queue("small", durable=True, arguments=FULL)
    default.publish("", "small", b"1")
    with pytest.raises(MessageNacked, match="full"):
        default.publish("", "small", b"2")
    assert endpoint.take_all("small") == [b"1"]


@pytest.mark.core
def test_a_failure_does_not_affect_the_next_message(default, endpoint):
    with pytest.raises(MessageReturned, match=r"there is no queue 'odrers'.* mandatory=False"):
        default.publish("", "odrers", b"1")
    default.publish("", "q", b"2")
    assert endpoint.take_all("q") == [b"2"]


@pytest.mark.core
@blocking_only
def test_a_channel_error_fails_only_its_own_message(default, endpoint):
    default.publish("", "q", b"0")
    with pytest.raises(NotFound) as raised:
        default.publish("shpo", "q", b"1")
    default.publish("", "q", b"2")
    assert bodies_of(raised.value) == [b"1"]
    assert endpoint.take_all("q") == [b"0", b"2"]


@pytest.mark.core
def test_a_deleted_queue_that_the_program_has_described_is_declared_again(
    connection, default, endpoint
):
    default.publish("", "q", b"0")
    endpoint.observer.delete_queue("q")
    for body in (b"1", b"2", b"3"):
        default.publish("", "q", body)
    connection.close()
    endpoint.observer.declare_queue("q", durable=True)  # Service Bus may only have purged it
    assert endpoint.take_all("q") == [b"1", b"2", b"3"]


@pytest.mark.core
@blocking_only
def test_put_declares_a_deleted_queue_and_its_binding_again(connection, endpoint):
    simple = connection.real.SimpleQueue("jobs")
    endpoint.observer.delete_queue("jobs")
    simple.put(b"1")
    simple.put(b"2")
    connection.close()
    assert endpoint.take_all("jobs") == [b"1", b"2"]


@pytest.mark.parametrize("reason", ["auto-delete", "deleted here", "mandatory"])
def test_some_queues_are_not_declared_again(connection, default, endpoint, reason):
    if reason == "auto-delete" and endpoint.capabilities.lease:
        pytest.skip("the example driver has no auto-delete queues")
    default.declare_queue("gone", durable=True, auto_delete=reason == "auto-delete")
    (default if reason == "deleted here" else endpoint.observer).delete_queue("gone")
    mandatory = True if reason == "mandatory" else None
    with pytest.raises(MessageReturned):
        default.publish("", "gone", b"1", mandatory=mandatory)
    assert not endpoint.has_queue("gone")


@blocking_only
def test_put_raises_for_a_missing_queue_that_it_may_not_declare(connection):
    connection.real.channel().declare_exchange("jobs", durable=True)
    queue = Queue("jobs", "jobs", "jobs", no_declare=True)
    with pytest.raises(MessageReturned), connection.real:
        connection.real.SimpleQueue(queue).put(b"1")


@pytest.mark.core
def test_replies_and_events_without_a_receiver_are_no_errors(connection, default):
    default.publish("", "amq.gen-caller", b"reply")
    default.publish("", "optional", b"1", mandatory=False)
    default.publish("amq.topic", "order.new", b"event")
    connection.close()


def test_a_reply_to_a_caller_that_has_gone_is_no_error(connection, default):
    caller = f"caller-{uuid4()}"
    default.publish("", "q", b"request", {"reply_to": caller})
    request = default.get("q", no_ack=True)
    is_blocking = isinstance(default, BlockingChannel)
    address = request.properties["reply_to"] if is_blocking else request.reply_to
    default.publish("", address, b"reply")


def test_a_correlation_id_does_not_make_a_described_queue_optional(connection, default, endpoint):
    endpoint.observer.delete_queue("q")
    default.publish("", "q", b"1", {"correlation_id": "trace"})
    assert endpoint.take_all("q") == [b"1"]


@pytest.mark.needs("length_limit")
@blocking_only
def test_retry_does_not_wait_for_room_in_a_full_queue(connection):
    queue = connection.real.SimpleQueue("small", queue_args=FULL)
    queue.put(0, retry=True)
    with pytest.raises(MessageNacked) as raised:
        queue.put(1, retry=True)
    assert bodies_of(raised.value) == [b"1"]


@blocking_only
def test_a_message_whose_declaration_fails_is_named(default):
    with pytest.raises(PreconditionFailed) as raised:
        default.producer()(
            7, "q", declare=[Queue("q", durable=False)], expiration=60, compression="zlib"
        )
    [failed] = raised.value.failed_messages
    assert (failed.routing_key, failed.state) == ("q", "unsent")
    default.basic_publish(failed.message, failed.exchange, failed.routing_key)
    message = default.get("q", no_ack=True)
    assert (message.payload, message.properties["expiration"]) == (7, "60000")


@pytest.mark.parametrize("reply_to", [{}, {"reply_to": "q"}], ids=["traced", "request"])
def test_a_correlation_id_does_not_make_a_message_a_reply(connection, default, reply_to):
    properties = {"correlation_id": "7", **reply_to}
    with pytest.raises(MessageReturned):
        default.publish("", "service", b"1", properties)


def test_a_return_callback_runs_before_publish_returns(connection, default):
    returned = []
    default.on_return(returned.append)
    default.publish("", "odrers", b"1")
    assert [each.routing_key for each in returned] == ["odrers"]


@pytest.mark.needs("length_limit")
def test_fire_and_forget_sheds_load_without_errors(client, endpoint):
    options = {"confirm_publish": False} if isinstance(client, BlockingClient) else {}
    connection = client.connect(endpoint, **options)
    channel = connection.channel(confirm=False)
    channel.declare_queue("small", durable=True, arguments=FULL)
    for key in ("small", "small", "small", "odrers"):
        channel.publish("", key, b"1")
    wait_until(lambda: channel.declare_queue("small", passive=True).message_count == 1)
    connection.close()


@blocking_only
def test_fire_and_forget_has_no_confirms_to_wait_for(client, endpoint):
    connection = client.connect(endpoint, confirm_publish=False).real
    connection.default_channel.publish("", "q", b"1")
    with pytest.raises(ValueError, match="confirm_publish=False"):
        connection.wait_for_confirms()


@pytest.mark.needs("length_limit")
@blocking_only
@pytest.mark.parametrize("end", ["wait", "batch", "channel", "connection", "pool"])
def test_each_way_to_finish_reports_a_rejection_in_a_window(client, endpoint, end):
    connection = client.connect(endpoint, confirm_window=100).real
    endpoint.observer.declare_queue("small", durable=True, arguments=FULL)
    endpoint.fill("small", [b"1"])
    with connection.Pool(1) as pool:
        used = pool.acquire() if end == "pool" else connection
        producer = used.Producer(routing_key="small")
        finish = {
            "wait": used.wait_for_confirms,
            "batch": producer.batch().flush,
            "channel": producer.channel.close,
        }.get(end, used.release)
        producer.publish(b"2")
        with pytest.raises(MessageNacked) as raised:
            finish()
        assert [(each.message.body, each.state) for each in raised.value.failed_messages] == [
            (b"2", "rejected")
        ]
        used.release()
        with pool.acquire() as next_user:
            next_user.Producer().publish(b"3", "other", declare=[Queue("other")])


@pytest.mark.core
@blocking_only
def test_retry_publishes_again_after_a_connection_loss(default, endpoint):
    publish = default.producer(routing_key="q")
    publish(b"0", retry=True)
    endpoint.cut()
    publish(b"1", retry=True)
    assert endpoint.take_all("q") == [b"0", b"1"]


@pytest.mark.needs("transactions")
@blocking_only
def test_a_transaction_in_confirm_mode_names_the_options_to_remove(connection):
    with pytest.raises(PreconditionFailed, match="confirm_window"):
        connection.channel(confirm=True).tx_select()


@pytest.mark.needs("transactions")
@blocking_only
@pytest.mark.parametrize("holds", [False, True], ids=["no delivery", "held delivery"])
def test_a_transaction_can_follow_a_publish(default, endpoint, holds):
    default.publish("", "q", b"in")
    message = default.get("q") if holds else None
    default.tx_select()
    message = message or default.get("q")
    for end in (default.tx_rollback, default.tx_commit):
        default.ack(message.delivery_tag)
        default.publish("", "q", b"out")
        assert endpoint.message_count("q") == 0
        end()
    default.close()
    assert endpoint.take_all("q") == [b"out"]


@pytest.mark.needs("transactions")
@blocking_only
def test_an_error_in_a_transaction_after_a_publish_requeues_its_deliveries(default, endpoint):
    default.publish("", "q", b"in")
    message = default.get("q")
    default.tx_select()
    message.ack()
    with pytest.raises(NotFound):  # noqa: PT012 -- either call may raise
        default.publish("", "q", b"lost")
        default.publish("shpo", "q", b"lost")
        default.tx_commit()
    with suppress(PreconditionFailed, RecoverableConnectionError):
        default.tx_rollback()
    default.publish("", "q", b"out")
    default.tx_commit()
    assert endpoint.take_all("q") == [b"in", b"out"]


@pytest.mark.needs("transactions")
@pytest.mark.core
def test_a_commit_reports_a_missing_queue(connection, endpoint):
    default = connection.channel(confirm=False)
    default.declare_queue("q", durable=True)
    default.tx_select()
    default.publish("", "odrers", b"1")
    default.publish("", "q", b"2")
    with pytest.raises(MessageReturned):
        default.tx_commit()
    assert endpoint.take_all("q") == [b"2"]


@blocking_only
def test_a_rejected_request_does_not_fail_the_publishes_before_it(connection, default, endpoint):
    for probe in (
        lambda: default.get("other"),
        lambda: default.declare_queue("other", passive=True),
    ):
        default.publish("", "q", b"1", {"delivery_mode": 2})
        with pytest.raises(NotFound):
            probe()
    connection.close()
    assert endpoint.take_all("q") == [b"1", b"1"]
