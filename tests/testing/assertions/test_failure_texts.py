"""The messages of failed assertions, including hints about common mistakes."""

from __future__ import annotations

from unittest.mock import ANY

import pytest

from minibroker import Properties
from minibroker.testing import NotSettled
from minibroker.testing.assertions import describe_criteria, missing_queue_message
from minibroker.testing.formatting import numbered_lines
from minibroker.testing.matching import ANYTHING, difference

from ...support.counting import calls

JSON = Properties(content_type="application/json")
NEEDS = "content_type='application/json', or expect bytes"


@pytest.fixture
def channel(broker):
    channel = broker.connect().channel()
    channel.declare_queue("q")
    return channel


def failed(call, *args, **kwargs):
    with pytest.raises(AssertionError) as caught:
        call(*args, **kwargs)
    return str(caught.value)


def test_a_body_without_content_type_is_bytes(broker, channel):
    channel.publish("", "q", b'{"n": 1}')
    assert NEEDS in failed(broker.assert_published, body={"n": 1})
    assert NEEDS in failed(broker.assert_queue, "q", bodies=[{"n": 1}])
    channel.reject(channel.get("q").entry.tag, requeue=False)
    assert NEEDS in failed(broker.assert_dead_lettered, body={"n": 1})
    assert NEEDS not in failed(broker.assert_published, body=b"{}")


def test_no_content_type_hint_if_the_message_has_one(broker, channel):
    channel.publish("", "q", b'{"n": 1}', JSON)
    assert NEEDS not in failed(broker.assert_published, body={"n": 2})


def test_unset_property_is_reported_as_missing(broker, channel):
    channel.publish("", "q", b"7")
    text = failed(broker.assert_published, content_type="text/plain")
    assert "content_type is missing: the message was published without it" in text


def test_single_string_instead_of_a_list_is_reported(broker, channel):
    channel.publish("", "q", b"7", JSON)
    text = failed(broker.assert_queue, "q", bodies=b"7")
    assert "bodies must be a list, not a single body: bodies=[b'7']" in text
    with pytest.raises(TypeError, match=r"consumed must be a list, .*: use consumed=\['jobs'\]"):
        broker.settle(consumed="jobs")
    with pytest.raises(TypeError, match="headers must be a mapping .*, not 'a'"):
        broker.published(headers="a")


def test_requeue_count_is_shown(broker, channel):
    channel.publish("", "q", b"7")
    assert "requeued" not in broker._summary()
    for _ in range(3):
        channel.reject(channel.get("q").entry.tag, requeue=True)
    (queued,) = broker.messages("q")
    assert queued.requeued == 3
    assert str(queued).endswith("b'7' (requeued 3 times)")
    assert "b'7' -> 'q' (requeued 3 times)" in broker._summary()
    channel.get("q")
    assert "most often requeued: default exchange, routing key 'q': b'7' (requeued 3 times)" in (
        failed(broker.settle, 0)
    )


def test_celery_eta_task_suggests_follow_clock(broker, channel):
    eta = "2026-01-01T00:20:00+00:00"
    channel.publish("", "q", b"", Properties(headers={"task": "mail", "eta": eta, "id": "1"}))
    channel.consume("q", tag="celery")
    text = f"a Celery worker is holding a task until {eta} in real time: use"
    assert text in broker._summary()
    with pytest.raises(NotSettled, match=r"follow_clock\(app, broker\)"):
        broker.settle(0)
    with broker._activity.customized(lambda _: True, list):
        assert "follow_clock" not in broker._summary()
    channel.close()  # or the plugin waits for this worker's task


# -- Failure messages


def refuse(value: object) -> bool:
    """Match no value."""
    return value is refuse


def test_criteria_text_omits_unspecified_fields() -> None:
    assert describe_criteria({}) == ""
    assert describe_criteria({"exchange": ANYTHING}) == ""
    fields = {"exchange": "", "routing_key": ANYTHING, "body": [1]}
    assert describe_criteria(fields) == " with exchange='' and body=[1]"


def test_numbered_list_is_limited_to_20_items() -> None:
    assert numbered_lines([]) == []
    assert numbered_lines(["a", "b"], "") == ["1. a", "2. b"]
    assert len(numbered_lines(range(20))) == 20
    assert numbered_lines(range(22))[-2:] == ["  20. 19", "  ... and 2 more"]


def test_missing_queue_message_suggests_a_similar_name() -> None:
    assert missing_queue_message("oders", ["orders", "dead"]) == (
        "queue 'oders' does not exist; did you mean 'orders'?\nexisting queues: 'dead', 'orders'"
    )
    assert (
        missing_queue_message("q", [], "these are") == "queue 'q' does not exist\nthese are: none"
    )


def test_diff_marks_the_differing_characters() -> None:
    assert difference("abc", "abd", "") == ["- 'abc'", "?    ^", "", "+ 'abd'", "?    ^", ""] or [
        line for line in difference("abc", "abd", "") if line
    ] == ["- 'abc'", "?    ^", "+ 'abd'", "?    ^"]


def test_matching_parts_do_not_appear_as_differences() -> None:
    lines = difference({"a": ANY, "b": [ANY, 1]}, {"a": 5, "b": [6, 2]}, "")
    assert lines[0] == "- {'a': 5, 'b': [6, 1]}"
    assert "+ {'a': 5, 'b': [6, 2]}" in lines


def test_missing_or_extra_key_is_a_difference() -> None:
    lines = difference({"a": 1}, {"b": 1}, "")
    assert "- {'a': 1}" in lines
    assert "+ {'b': 1}" in lines


def test_unequal_values_with_the_same_repr_are_reported() -> None:
    class Odd:
        def __repr__(self) -> str:
            return "1"

    assert difference(Odd(), 1) == ["     1 is not equal to 1"]


def test_failed_predicate_is_reported_with_the_value() -> None:
    assert difference(refuse, 3) == [f"     {refuse!r} did not accept 3"]


@pytest.mark.integration
def test_diff_of_long_values_takes_linear_time() -> None:
    def orders(count: int, state: str) -> list[object]:
        return [{"order": number, "state": state} for number in range(count)]

    def cost(count: int) -> int:
        return len(calls(lambda: difference(orders(count, "sent"), orders(count, "paid"))))

    assert cost(40) < 2 * cost(20)
    lines = difference(orders(500, "paid"), [*orders(499, "paid"), 7], "")
    assert lines[0] == "..."
    assert lines[-2:] == ["-  {'order': 499, 'state': 'paid'}]", "+  7]"]
