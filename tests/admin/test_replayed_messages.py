"""Declaring and publishing on the target broker of a replay."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from minibroker import Broker
from minibroker.admin.replay_target import Counts, DeclarationFailed, Targets, is_built_in
from minibroker.recording import Topology
from minibroker.recording.events import Event
from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker.wire.properties import Properties
from minibroker_client.exceptions import MiniBrokerClientError

from ..cli.traces import bound, exchange, published, queue
from ..support.servers.base import AmqpServer

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as result:
        result.add_vhost("other")
        yield result


@pytest.fixture
def url(broker: Broker) -> Iterator[str]:
    with broker.listen(port=0) as server:
        yield server.url


@pytest.fixture
def targets(url: str) -> Iterator[Targets]:
    with Targets(url, print) as result:
        yield result


def topology(*events: Event) -> Topology:
    result = Topology(forget=False)
    for event in events:
        result.take(event)
    return result


def bodies(broker: Broker, queue: str, vhost: str = "/") -> list[bytes]:
    channel = broker.connect(vhost).channel()
    found = []
    while (got := channel.get(queue, no_ack=True)) is not None:
        found.append(got.entry.message.body)
    return found


def test_counts_summarize_the_outcomes() -> None:
    assert str(Counts(10, 1, 2)) == "10 published, 8 confirmed, 1 returned, 2 rejected"
    assert str(Counts(3, lost=2)) == "3 published, 1 confirmed, 0 returned, 0 rejected, 2 lost"


def test_built_in_exchanges_are_not_declared() -> None:
    assert [is_built_in(exchange(name)) for name in ("", "amq.topic", "topic")] == [
        True, True, False,
    ]  # fmt: skip


def test_a_message_without_permission_counts_as_rejected(broker: Broker) -> None:
    broker.add_user("reader", password="secret")
    broker.set_permissions("reader", write="^$")
    with (
        broker.listen(port=0) as server,
        Targets(f"amqp://reader:secret@127.0.0.1:{server.port}") as targets,
    ):
        targets.publish(published("amq.topic", "a"))
        targets.wait_for_confirms()
    assert targets.counts == Counts(published=1, refused=1)


def test_everything_is_declared_and_bound(broker: Broker, targets: Targets) -> None:
    events = (
        exchange("amq.topic"), exchange("e"), exchange("f"), queue("q"),
        bound("e", "q", "a.#"), bound("f", "e", to_queue=False),
    )  # fmt: skip
    targets.declare(topology(*events))
    targets.publish(published("f", "a.b"))
    targets.publish(published("f", "b.a"))
    targets.wait_for_confirms()
    assert bodies(broker, "q") == [b"x"]
    assert targets.counts == Counts(2)


def test_server_named_queues_use_their_new_name_everywhere(
    broker: Broker, targets: Targets
) -> None:
    old = "amq.gen-old"
    targets.declare(
        topology(
            queue(old, server_named=True), exchange("e"), bound("e", old), bound("e", old, old)
        )
    )
    (new,) = broker.vhosts["/"].queues
    assert new.startswith("amq.gen-")
    targets.publish(published("", old, b"1", properties=Properties(reply_to=old)))
    targets.publish(published("e", "k", b"2", properties=Properties(reply_to="mine")))
    targets.wait_for_confirms()
    channel = broker.connect("/").channel()
    first, second = channel.get(new), channel.get(new)
    assert first is not None
    assert second is not None
    assert (first.entry.message.body, second.entry.message.body) == (b"1", b"2")
    assert first.entry.message.properties.reply_to == new
    assert second.entry.message.properties.reply_to == "mine"


def test_an_exclusive_queue_lives_as_long_as_the_replay(broker: Broker, url: str) -> None:
    with Targets(url) as targets:
        targets.declare(topology(queue("own", exclusive=True)))
        assert "own" in broker.vhosts["/"].queues
    assert "own" not in broker.vhosts["/"].queues


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        (queue("there"), "queue 'there': "),
        (exchange("there", "fanout"), "exchange 'there': "),
        (bound("none", "there"), "binding of 'there' to exchange 'none': "),
        (bound("none", "amq.direct", to_queue=False), "binding of 'amq.direct' to exchange 'none'"),
    ],
)
def test_a_failed_declaration_names_the_object(
    targets: Targets, event: Event, expected: str
) -> None:
    targets.declare(topology(queue("there", durable=True), exchange("there", "topic")))
    with pytest.raises(DeclarationFailed, match=expected):
        targets.declare(topology(event))


def test_each_message_goes_to_its_virtual_host_unless_the_url_names_one(
    broker: Broker, url: str
) -> None:
    events = (queue("q"), queue("q", vhost="other"))
    messages = (published("", "q", b"1"), published("", "q", b"2", vhost="other"))
    with Targets(url) as targets:
        targets.declare(topology(*events))
        for message in messages:
            targets.publish(message)
        targets.wait_for_confirms()
        assert targets.target("/") is not targets.target("other")
    assert (bodies(broker, "q"), bodies(broker, "q", "other")) == ([b"1"], [b"2"])
    with Targets(f"{url}/other") as targets:
        for message in messages:
            targets.publish(message)
        targets.wait_for_confirms()
        assert targets.target("/") is targets.target("other")
    assert (bodies(broker, "q"), bodies(broker, "q", "other")) == ([], [b"1", b"2"])


def test_a_missing_virtual_host_raises_a_client_error(targets: Targets) -> None:
    with pytest.raises(MiniBrokerClientError, match="nowhere"):
        targets.publish(published("", "q", vhost="nowhere"))


@pytest.mark.integration
def test_a_rejected_message_does_not_affect_other_messages(
    amqp_server: AmqpServer, name: Callable[[str], str], capsys: Capture
) -> None:
    """A rejection closes the channel and discards its pending publishes, also on RabbitMQ."""
    jobs, none = name("jobs"), name("none")
    refused = [
        published(none, "k"),
        published("", jobs, properties=Properties(user_id="nobody")),
        published("", jobs, properties=Properties(expiration="soon")),
        published("", jobs, properties=Properties(reply_to="amq.rabbitmq.reply-to")),
        published("", jobs, properties=Properties(headers={"CC": "no list"})),
        published(none, "k"),
    ]
    with Targets(amqp_server.url, print) as targets:
        targets.declare(topology(queue(jobs)))
        for wrong in refused:
            for number in range(20):
                targets.publish(published("", jobs, b"%d" % number))
            targets.publish(wrong)
        targets.wait_for_confirms()
        raw = targets.target("/").connection.channel()._usable_transport
        count = raw.call(QueueDeclare(jobs, passive=True)).message_count
        raw.call(QueueDelete(jobs))
    assert count == 120
    assert targets.counts == Counts(126, refused=6)
    message = capsys.readouterr().out
    assert f"rejected: exchange '{none}', routing key 'k': basic.publish: (404)" in message
    assert message.count("404") == 1
    assert message.count("rejected: ") == 5


def test_an_unroutable_message_counts_as_returned_if_mandatory(targets: Targets) -> None:
    targets.publish(published("", "none", mandatory=True))
    targets.publish(published("", "none"))
    targets.wait_for_confirms()
    assert targets.counts == Counts(2, returned=1)


def test_a_nacked_message_counts_as_rejected(
    broker: Broker, targets: Targets, capsys: Capture
) -> None:
    broker.connect("/").channel().declare_queue(
        "full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"}
    )
    for _ in range(3):
        targets.publish(published("", "full"))
    targets.wait_for_confirms()
    assert targets.counts == Counts(3, refused=2)
    assert "nacked by the broker" in capsys.readouterr().out


def test_unrecorded_bodies_are_filled_with_zeros(broker: Broker, targets: Targets) -> None:
    targets.declare(topology(queue("q")))
    targets.publish(published("", "q", None))
    targets.wait_for_confirms()
    assert bodies(broker, "q") == [bytes(3)]


@pytest.mark.integration
def test_many_messages_keep_their_order(broker: Broker, targets: Targets) -> None:
    targets.declare(topology(queue("q")))
    expected = [b"%d" % number for number in range(2500)]
    for body in expected:
        targets.publish(published("", "q", body))
    targets.wait_for_confirms()
    assert bodies(broker, "q") == expected
    assert targets.counts.confirmed == 2500


def test_in_process_brokers_and_minibroker_urls_can_be_targets(broker: Broker) -> None:
    with broker.listen(port=0) as server, Targets(server.native_url) as targets:
        targets.declare(topology(queue("q")))
        targets.publish(published("", "q"))
        targets.publish(published("none", "q"))
        targets.wait_for_confirms()
        assert targets.counts == Counts(2, refused=1)
    assert bodies(broker, "q") == [b"x"]
    with Targets("memory://replayed") as targets:
        targets.declare(topology(queue("q")))
        targets.publish(published("", "q"))
        targets.publish(published("none", "q"))
        targets.publish(published("", "q"))
        targets.wait_for_confirms()
        assert targets.counts == Counts(3, refused=1)
