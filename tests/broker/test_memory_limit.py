"""The objects that count towards `memory_limit`. Every count must return to zero."""

import gc
import tracemalloc
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.errors import PreconditionFailed, PublisherBlocked
from minibroker.events import Blocked, Unblocked
from minibroker.model.message import Message
from minibroker.model.message_size import ENTRY_BYTES, message_size
from minibroker.server.amqp.publishing import decode_header_properties
from minibroker.snapshots import apply, take
from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp1.sections import AMQP1Properties
from minibroker.wire.typed_values import Long

from ..support.invariants import check_invariants
from .restarts import RestartableBroker, persistent

LIMIT = 100_000
TEXT = "x" * 250
PROPERTIES = {
    "long text": Properties(headers={"h": "x" * 50_000}),
    "wide text": Properties(headers={"h": "x" * 10_000 + "\N{SNAKE}"}),
    "binary": Properties(headers={"h": bytes(50_000)}),
    "many fields": Properties(headers={f"k{n}": Long(n) for n in range(300)}),
    "empty tables": Properties(headers={"h": [{} for _ in range(300)]}),
    "small tables": Properties(headers={"h": [{"ab": None} for _ in range(300)]}),
    "small arrays": Properties(headers={"h": [[None] for _ in range(300)]}),
    "decimals": Properties(headers={"h": [Decimal("1.5")] * 300}),
    "timestamps": Properties(headers={"h": [datetime(2020, 1, 1, tzinfo=UTC)] * 300}),
    "CC": Properties(headers={"CC": [f"key{n}" for n in range(300)]}),
    "BCC": Properties(headers={"BCC": [f"key{n}" for n in range(300)]}),
    "text properties": Properties(TEXT, TEXT, None, 2, 1, TEXT, TEXT, None, TEXT, type=TEXT),
}


@pytest.fixture
def broker(make_broker):
    return make_broker(memory_limit=LIMIT, blocked_timeout=0)


@pytest.fixture
def channel(broker):
    channel = broker.connect().channel()
    channel.declare_queue("q")
    return channel


def declare_delayed(channel):
    arguments = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    channel.bind_queue("q", "later")


def retained_bytes(action):
    gc.collect()
    tracemalloc.start()
    try:
        action()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("dead_lettered", [False, True], ids=["published", "dead-lettered"])
@pytest.mark.parametrize("name", PROPERTIES)
def test_properties_count_at_their_decoded_size(make_broker, name, dead_lettered):
    broker = make_broker(memory_limit=10**9)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    arguments = {"x-max-length": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("full", arguments=arguments)
    encoded = bytearray(encode_properties(PROPERTIES[name]))

    def publish():
        for _ in range(20):
            properties = decode_header_properties(bytes(encoded))
            channel.publish("", "full" if dead_lettered else "q", b"", properties)
        channel.publish("", "full", b"")  # replaces the cached dead letter

    real = retained_bytes(publish)
    assert real * 0.9 <= broker.memory_used <= real * 7
    channel.purge_queue("q")
    assert broker.memory_used == 0


def test_long_routing_keys_count(broker, channel):
    channel.bind_queue("q", "amq.fanout")
    channel.publish("amq.fanout", TEXT, b"")
    assert broker.memory_used > ENTRY_BYTES + len(TEXT)


@pytest.mark.parametrize("name", ["CC", "BCC"])
def test_an_extra_routing_key_has_a_maximum_length(channel, name):
    channel.publish("", "q", b"", Properties(headers={name: ["k" * 4096]}))
    with pytest.raises(PreconditionFailed, match=f"the {name} header has 4097 characters"):
        channel.publish("", "q", b"", Properties(headers={name: ["k", "k" * 4097]}))


def test_amqp_1_sections_count():
    properties = AMQP1Properties.of(Properties(), bytes(50_000))
    assert message_size(Message("", "", properties, b"")) > 50_000


def test_a_table_that_contains_itself_has_a_size():
    headers = {}
    headers["a"] = headers["b"] = headers
    assert message_size(Message("", "", Properties(headers=headers), b"")) < 1000


def test_modifying_delivered_headers_does_not_skew_the_count(broker, channel):
    channel.publish("", "q", b"", Properties(headers={"h": "x"}))
    entry = channel.get("q").entry
    entry.message.headers["h"] = TEXT
    channel.ack(entry.tag)
    assert broker.memory_used == 0


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["classic", "stream"])
def test_messages_with_large_headers_are_paged_out(clock, kind):
    world = RestartableBroker(clock, memory_limit=1 << 30, segment_size=1 << 24)
    channel = world.channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    for _ in range(100):
        channel.publish("", "q", b"", persistent(headers={"h": bytes(100_000)}))
    world.broker.sync()
    assert world.broker.memory_used < 3_000_000
    world.close()


@pytest.mark.parametrize("kind", ["classic", "stream"])
def test_headers_count_towards_a_connections_send_budget(make_broker, kind):
    channel = make_broker().connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    channel.connection._send_budget = 250_000
    channel.qos(100)
    channel.consume("q")
    for _ in range(20):
        encoded = encode_properties(Properties(headers={"h": bytes(100_000)}))
        channel.publish("", "q", b"", decode_header_properties(encoded))
    assert len(channel._unacked) == 3


# -- Delayed messages


@pytest.mark.parametrize("ending", ["due", "exchange deleted", "vhost deleted"])
def test_delayed_messages_block_publishers_until_they_leave(broker, channel, clock, ending):
    declare_delayed(channel)
    channel.consume("q", no_ack=True)
    channel.publish("later", "", bytes(LIMIT), Properties(headers={"x-delay": 1000}))
    with pytest.raises(PublisherBlocked):
        channel.publish("", "q", b"")
    if ending == "due":
        clock.advance("1s")
    elif ending == "exchange deleted":
        channel.delete_exchange("later")
    else:
        broker.delete_vhost("/")
    assert (broker.memory_used, broker.blocked) == (0, None)


def test_delayed_messages_count_in_a_snapshot_but_not_while_they_are_paged_out(clock):
    world = RestartableBroker(clock, memory_limit=LIMIT)
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    declare_delayed(channel)
    channel.publish("later", "", bytes(1000), persistent(headers={"x-delay": 1000, "h": [TEXT]}))
    used = world.broker.memory_used
    assert used > 1000
    assert world.restart().memory_used == 0
    with Broker(clock=ManualClock(), memory_limit=LIMIT) as copy:
        for _ in range(2):
            apply(copy, take(world.broker))
            assert copy.memory_used == used
    clock.advance("1s")
    world.channel().purge_queue("q")
    assert world.broker.memory_used == 0
    world.close()


# -- Streams and direct replies


@pytest.mark.parametrize("ending", ["ack", "nack", "reject", "close", "delete"])
def test_unacked_stream_deliveries_count_after_retention_removed_them(broker, channel, ending):
    arguments = {"x-queue-type": "stream", "x-max-length-bytes": 1}
    channel.declare_queue("s", durable=True, arguments=arguments)
    reader = broker.connect().channel()
    reader.qos(100)
    reader.consume("s")
    for _ in range(10):
        channel.publish("", "s", bytes(1000))
    assert broker.memory_used > 10_000
    if ending == "delete":
        channel.delete_queue("s")
    if ending == "close":
        reader.close()
    elif ending == "ack":
        reader.ack(1)
        reader.ack(0, multiple=True)
    else:
        reader.nack(0, multiple=True, requeue=ending != "reject")
    channel.delete_queue("s")
    assert broker.memory_used == 0


@pytest.mark.parametrize("ending", ["reads", "disconnects"])
def test_direct_replies_count_while_their_client_is_not_reading(broker, channel, ending):
    caller = broker.connect().channel()
    caller.consume("amq.rabbitmq.reply-to", no_ack=True)
    caller.connection._send_budget = 1000
    for _ in range(3):
        channel.publish("", caller._reply_queue.name, bytes(LIMIT // 2))
    assert broker.blocked
    if ending == "reads":
        with broker._model.lock:
            caller.connection._refill_send_budget(1000)
    else:
        caller.connection.close()
    assert (broker.memory_used, broker.blocked) == (0, None)


# -- Transactions


@pytest.mark.parametrize("ending", ["commit", "rollback", "channel", "connection"])
def test_an_open_transaction_counts_until_it_ends(broker, channel, ending):
    channel.tx_select()
    for size in (1000, 1, 30):
        channel.publish("", "q", bytes(size))
    held = 1031 + 3 * ENTRY_BYTES
    assert broker.memory_used == held
    {
        "commit": channel.tx_commit,
        "rollback": channel.tx_rollback,
        "channel": channel.close,
        "connection": channel.connection.close,
    }[ending]()
    assert broker.memory_used == (held if ending == "commit" else 0)
    check_invariants(broker)


def test_a_commit_in_batches_hands_over_every_byte(broker, channel):
    channel.vhost.work_batch_size = 2
    channel.tx_select()
    for size in range(7):
        channel.publish("", "q", bytes(size))
    used = broker.memory_used
    commit = channel._begin_commit()
    while not commit.done:
        check_invariants(broker)
        broker._model.atomic_jobs.step()
    assert broker.memory_used == used
    assert broker._model.alarm.uncommitted == 0


def test_transactions_that_fill_the_limit_fail_instead_of_blocking(broker, channel):
    other = broker.connect().channel()
    for each in (channel, other):
        each.tx_select()
        each.publish("", "q", bytes(LIMIT * 2 // 3))
    assert broker.blocked is None
    with pytest.raises(PreconditionFailed, match="open transactions have reached"):
        channel.publish("", "q", b"")
    other.tx_rollback()
    channel.publish("", "q", b"")
    channel.tx_commit()
    assert channel.declare_queue("q", passive=True).message_count == 2


def test_a_transaction_waits_for_consumers_if_queues_share_the_limit(broker, channel):
    channel.publish("", "q", bytes(LIMIT // 2))
    channel.tx_select()
    channel.publish("", "q", bytes(LIMIT // 2))
    with pytest.raises(PublisherBlocked):
        channel.publish("", "q", b"")
    channel.tx_commit()
    assert list(channel.connection.delivery_queue) == [Blocked("low on memory")]
    channel.get("q", no_ack=True)
    assert channel.connection.delivery_queue[-1] == Unblocked()


def test_acks_that_select_nothing_do_not_accumulate_in_a_transaction(channel):
    channel.tx_select()
    assert retained_bytes(lambda: [channel.ack(0, multiple=True) for _ in range(1000)]) < 10_000
