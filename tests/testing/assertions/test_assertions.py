"""Queries and assertions: when they pass, and their messages when they fail."""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest.mock import ANY

import pytest
from dirty_equals import IsPartialDict, IsPositive, IsStr

from minibroker import Properties
from minibroker.testing.kit_broker import TestBroker

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table


TWO = """\
  1. default exchange, routing key 'orders': {'n': 1}
  2. default exchange, routing key 'orders': {'n': 2}"""
ONE = "  1. default exchange, routing key 'orders': {'n': 1}"
DEAD = (
    "dead-lettered or dropped messages:\n  1. queue 'orders' (rejected, dead-lettered to "
    "'dead'): {'n': 1}"
)


@pytest.fixture
def orders(channel: Channel) -> Channel:
    """Publish two orders to a queue that dead-letters to `dead`."""
    arguments: Table = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("dead")
    channel.declare_queue("orders", arguments=arguments)
    properties = Properties(
        content_type="application/json", correlation_id="7", headers={"a": 1, "b": True}
    )
    for body in (b'{"n": 1}', b'{"n": 2}'):
        channel.publish("", "orders", body, properties)
    return channel


def accept(value: object) -> bool:
    """Match only the second order."""
    return value == {"n": 2}


@pytest.mark.usefixtures("orders")
class TestPublished:
    """Queries and assertions about published messages."""

    @pytest.mark.parametrize(
        "body",
        [
            {"n": 2},
            b'{"n": 2}',
            '{"n": 2}',
            accept,
            {"n": IsPositive & 2},
            IsPartialDict(n=2),
            {"n": pytest.approx(2.0000000001)},
        ],
    )
    def test_first_matching_message_is_returned(self, broker: TestBroker, body: object) -> None:
        assert broker.assert_published(body=body).raw == b'{"n": 2}'
        assert [each.body for each in broker.published(body=body)] == [{"n": 2}]

    def test_unnamed_headers_are_ignored(self, broker: TestBroker) -> None:
        broker.assert_published(headers={"b": True}, times=2)
        broker.assert_published("", "orders", ANY, {"a": ANY}, 2, correlation_id=IsStr())
        assert broker.published(headers={"b": 1}) == []
        assert broker.published(headers={"c": ANY}) == []

    def test_failure_lists_published_messages_with_diffs(self, broker: TestBroker) -> None:
        with pytest.raises(AssertionError) as failed:
            broker.assert_published(routing_key="orders", body={"n": 3})
        assert str(failed.value) == (
            "no message was published with routing_key='orders' and body={'n': 3}\n"
            "published messages (2):\n"
            "  1. default exchange, routing key 'orders': {'n': 1}\n"
            "     body differs:\n"
            "       - {'n': 3}\n"
            "       ?       ^\n"
            "       + {'n': 1}\n"
            "       ?       ^\n"
            "  2. default exchange, routing key 'orders': {'n': 2}\n"
            "     body differs:\n"
            "       - {'n': 3}\n"
            "       ?       ^\n"
            "       + {'n': 2}\n"
            "       ?       ^"
        )

    def test_header_true_differs_from_1_and_property_diff_is_shown(
        self, broker: TestBroker
    ) -> None:
        with pytest.raises(AssertionError) as failed:
            broker.assert_published(headers={"a": True}, correlation_id="8")
        differs = (
            "     headers differs:\n"
            "       - {'a': True}\n"
            "       + {'a': 1, 'b': True}\n"
            "     correlation_id differs:\n"
            "       - '8'\n"
            "       + '7'"
        )
        first, second = TWO.splitlines()
        assert str(failed.value) == (
            f"no message was published with headers={{'a': True}} and correlation_id='8'\n"
            f"published messages (2):\n"
            f"{first}\n"
            f"{differs}\n"
            f"{second}\n"
            f"{differs}"
        )

    def test_wrong_count_is_reported(self, broker: TestBroker) -> None:
        with pytest.raises(AssertionError) as failed:
            broker.assert_published("", times=3)
        assert (
            str(failed.value) == f"2 messages were published with exchange='', expected 3:\n{TWO}"
        )
        with pytest.raises(AssertionError) as failed:
            broker.assert_published(body={"n": 1}, times=2)
        assert str(failed.value) == (
            f"1 message was published with body={{'n': 1}}, expected 2:\n{ONE}"
        )

    def test_times_0_asserts_not_published(self, broker: TestBroker) -> None:
        assert broker.assert_published("amq.fanout", times=0) is None
        with pytest.raises(AssertionError, match="^a message was unexpectedly published with body"):
            broker.assert_published(body={"n": 1}, times=0)

    def test_unexpectedly_published_messages_are_listed(self, broker: TestBroker) -> None:
        broker.assert_not_published(body={"n": 3})
        with pytest.raises(AssertionError) as failed:
            broker.assert_not_published(body={"n": 1})
        assert (
            str(failed.value)
            == f"a message was unexpectedly published with body={{'n': 1}}:\n{ONE}"
        )
        with pytest.raises(AssertionError) as failed:
            broker.assert_not_published(correlation_id="7")
        assert str(failed.value) == (
            f"2 messages were unexpectedly published with correlation_id='7':\n{TWO}"
        )

    def test_unknown_property_raises_type_error(self, broker: TestBroker) -> None:
        expected = "unknown message property 'corelation_id'; did you mean 'correlation_id'\\?"
        for query in (broker.published, broker.assert_published, broker.assert_not_published):
            with pytest.raises(TypeError, match=expected):
                query(corelation_id="7")
        with pytest.raises(TypeError, match="unknown message property 'zzz'$"):
            broker.published(zzz=1)


def test_failure_messages_on_an_unused_broker(broker: TestBroker) -> None:
    broker.assert_not_published()
    with pytest.raises(
        AssertionError, match=r"^no message was published\nno messages were published at all$"
    ):
        broker.assert_published()
    with pytest.raises(
        AssertionError,
        match=r"^no message was dead-lettered\nno queue dead-lettered or dropped any message$",
    ):
        broker.assert_dead_lettered()
    with pytest.raises(AssertionError, match=r"^queue 'x' does not exist\nexisting queues: none$"):
        broker.assert_queue("x")


def test_mandatory_flag_can_be_matched_like_a_property(
    broker: TestBroker, channel: Channel
) -> None:
    channel.publish("", "nowhere", b"1", mandatory=True)
    broker.assert_published(mandatory=True)
    broker.assert_not_published(mandatory=False)


@pytest.mark.usefixtures("orders")
class TestQueues:
    """Queries and assertions about queue contents."""

    def test_assert_queue_passes_for_matching_state(self, broker: TestBroker) -> None:
        broker.assert_queue("orders")
        both = [{"n": 1}, b'{"n": 2}']
        broker.assert_queue("orders", ready=2, unacked=0, consumers=0, bodies=both)
        broker.assert_queue("orders", ready=IsPositive, bodies=[ANY, accept])
        broker.assert_queue("orders", bodies=lambda bodies: len(bodies) == 2)

    @pytest.mark.parametrize(
        ("criteria", "expected"),
        [
            ({"ready": 3}, "  ready: 2, expected 3"),
            ({"unacked": 1}, "  unacked: 0, expected 1"),
            ({"consumers": 1}, "  consumers: 0, expected 1"),
            (
                {"bodies": [{"n": 1}]},
                "  bodies:\n     - [{'n': 1}]\n     + [{'n': 1}, {'n': 2}]",
            ),
            (
                {"bodies": [ANY, {"n": 3}]},
                "  bodies:\n     - [{'n': 1}, {'n': 3}]\n     ?                  ^\n"
                "     + [{'n': 1}, {'n': 2}]\n     ?                  ^",
            ),
            (
                {"bodies": accept},
                f"  bodies:\n     {accept!r} did not accept [{{'n': 1}}, {{'n': 2}}]",
            ),
        ],
        ids=["ready", "unacked", "consumers", "fewer", "another", "function"],
    )
    def test_assert_queue_shows_each_mismatch(
        self, broker: TestBroker, criteria: dict[str, object], expected: str
    ) -> None:
        with pytest.raises(AssertionError) as failed:
            broker.assert_queue("orders", **criteria)
        assert str(failed.value) == (
            f"queue 'orders' is not as expected\n{expected}\nready messages in 'orders' (2):\n{TWO}"
        )

    def test_missing_queue_suggests_the_closest_name(self, broker: TestBroker) -> None:
        for query in (broker.messages, broker.unacked, broker.assert_queue):
            with pytest.raises(AssertionError) as failed:
                query("order")
            assert str(failed.value) == (
                "queue 'order' does not exist; did you mean 'orders'?\n"
                "existing queues: 'dead', 'orders'"
            )


def test_delivered_message_is_unacked_and_not_ready(broker: TestBroker, orders: Channel) -> None:
    orders.qos(1)
    orders.consume("orders")
    broker.assert_queue("orders", ready=1, unacked=1, consumers=1, bodies=[{"n": 2}])
    assert [each.body for each in broker.unacked("orders")] == [{"n": 1}]
    assert broker.unacked("dead") == []


def test_rejected_message_is_dead_lettered(broker: TestBroker, orders: Channel) -> None:
    assert orders.get("orders") is not None
    orders.reject(1, requeue=False)
    found = broker.assert_dead_lettered("orders", "rejected", {"n": 1}, to="dead", times=1)
    assert (found.queue, found.reason, found.to) == ("orders", "rejected", ("dead",))
    broker.assert_not_published(routing_key="dead")
    with pytest.raises(AssertionError) as failed:
        broker.assert_dead_lettered("orders", "expired", to="x")
    assert str(failed.value) == (
        "no message was dead-lettered with queue='orders' and reason='expired' and to='x'\n" + DEAD
    )
    with pytest.raises(AssertionError) as failed:
        broker.assert_dead_lettered("orders", times=2)
    assert str(failed.value) == (
        f"1 message was dead-lettered with queue='orders', expected 2\n{DEAD}"
    )
    assert broker.assert_dead_lettered("orders", "expired", times=0) is None
    with pytest.raises(AssertionError, match="^1 message was dead-lettered .*, expected 0\n"):
        broker.assert_dead_lettered("orders", times=0)


def test_unknown_reason_raises_value_error(broker: TestBroker) -> None:
    with pytest.raises(
        ValueError, match="^unknown dead-letter reason 'expird'; expected one of 'expired', 'rej"
    ):
        broker.dead_letters(reason="expird")
    assert broker.dead_letters(reason=lambda reason: "expird" in reason) == []


def test_dropped_message_is_listed_but_does_not_count_as_dead_lettered(
    broker: TestBroker, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"1")
    assert channel.get("q") is not None
    channel.reject(1, requeue=False)
    assert [each.dead_lettered for each in broker.dead_letters("q")] == [False]
    with pytest.raises(AssertionError) as failed:
        broker.assert_dead_lettered("q")
    assert str(failed.value) == (
        "no message was dead-lettered with queue='q'\n"
        "dead-lettered or dropped messages:\n"
        "  1. queue 'q' (rejected, dropped because there is no dead-letter exchange): b'1'"
    )


class TestIncompleteHistory:
    """The history holds only the last two of three orders."""

    @pytest.fixture(autouse=True)
    def forgotten(self, broker: TestBroker, channel: Channel) -> None:
        """Publish three orders, which evicts the first from the history."""
        broker.recorder.limit = 2
        channel.declare_queue("orders", arguments={"x-max-length": 1})
        for number in range(3):
            channel.publish("", "orders", b"%d" % number)

    def test_queries_emit_a_warning(self, broker: TestBroker) -> None:
        with pytest.warns(UserWarning, match="oldest message has been discarded"):
            assert [each.raw for each in broker.published()] == [b"1", b"2"]
        with pytest.warns(UserWarning, match="oldest message has been discarded"):
            assert len(broker.dead_letters()) == 1

    def test_retained_message_is_still_found(self, broker: TestBroker) -> None:
        assert broker.assert_published(body=b"1").raw == b"1"

    def test_assert_not_published_fails(self, broker: TestBroker) -> None:
        with pytest.raises(AssertionError) as caught:
            broker.assert_not_published(body=b"0")
        assert str(caught.value) == (
            "cannot determine whether a message was published with body=b'0'\n"
            "the history of virtual host '/' is incomplete: the oldest message has been "
            "discarded (dead letters included); a test broker stores the last 2 messages, or "
            "fewer if they are large"
        )

    def test_exact_count_fails_and_explains_why(self, broker: TestBroker) -> None:
        with pytest.raises(AssertionError) as caught:
            broker.assert_published(body=b"1", times=1)
        first, *_, last = str(caught.value).splitlines()
        assert first == "1 message was published with body=b'1', but there may have been more:"
        assert last.startswith(
            "the history of virtual host '/' is incomplete: the oldest message has been discarded"
        )

    def test_failure_mentions_the_discarded_messages(self, broker: TestBroker) -> None:
        with pytest.raises(AssertionError, match="oldest message has been discarded"):
            broker.assert_published(body=b"0")
        with pytest.raises(AssertionError, match="oldest message has been discarded"):
            broker.assert_dead_lettered(body=b"0")
        with pytest.raises(AssertionError, match="but there may have been more"):
            broker.assert_dead_lettered(body=b"0", times=0)
