"""The texts of failed assertions, and their hints at what a test has left out."""

from __future__ import annotations

from unittest.mock import ANY

import pytest

from minibroker import Properties
from minibroker.testing import NotSettled
from minibroker.testing.assertions import no_queue, wanted
from minibroker.testing.matching import ANYTHING, difference
from minibroker.testing.texts import listed

from ...counting import calls

JSON = Properties(content_type="application/json")
NEEDS = "content_type='application/json', or expect bytes"


@pytest.fixture
def channel(broker):
    made = broker.connect().channel()
    made.declare_queue("q")
    return made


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


def test_a_body_that_says_what_it_is_has_no_such_excuse(broker, channel):
    channel.publish("", "q", b'{"n": 1}', JSON)
    assert NEEDS not in failed(broker.assert_published, body={"n": 2})


def test_a_property_that_was_not_set_is_missing_rather_than_different(broker, channel):
    channel.publish("", "q", b"7")
    text = failed(broker.assert_published, content_type="text/plain")
    assert "content_type is missing: the message was published without it" in text


def test_one_text_is_no_list_of_them(broker, channel):
    channel.publish("", "q", b"7", JSON)
    text = failed(broker.assert_queue, "q", bodies=b"7")
    assert "bodies must be a list, not a single body: bodies=[b'7']" in text
    with pytest.raises(TypeError, match=r"consumed must be a list, .*: use consumed=\['jobs'\]"):
        broker.settle(consumed="jobs")
    with pytest.raises(TypeError, match="headers must be a mapping .*, not 'a'"):
        broker.published(headers="a")


def test_a_message_says_how_often_it_was_given_back(broker, channel):
    channel.publish("", "q", b"7")
    assert "requeued" not in broker._summary()
    for _ in range(3):
        channel.reject(channel.get("q").entry.tag, requeue=True)
    (there,) = broker.messages("q")
    assert there.requeued == 3
    assert str(there).endswith("b'7' (requeued 3 times)")
    assert "b'7' -> 'q' (requeued 3 times)" in broker._summary()
    channel.get("q")
    assert "most often requeued: default exchange, routing key 'q': b'7' (requeued 3 times)" in (
        failed(broker.settle, 0)
    )


def test_a_task_of_celery_waits_for_its_own_clock_without_follow_clock(broker, channel):
    eta = "2026-01-01T00:20:00+00:00"
    channel.publish("", "q", b"", Properties(headers={"task": "mail", "eta": eta, "id": "1"}))
    channel.consume("q", tag="celery")
    text = f"a Celery worker is holding a task until {eta} in real time: use"
    assert text in broker._summary()
    with pytest.raises(NotSettled, match=r"follow_clock\(app, broker\)"):
        broker.settle(0)
    with broker.settler.knowing(lambda _: True, list):
        assert "follow_clock" not in broker._summary()


# -- the texts of failed assertions


def refuse(value: object) -> bool:
    """A function that says no."""
    return value is refuse


def test_what_was_wanted_is_said_without_what_does_not_matter() -> None:
    assert wanted({}) == ""
    assert wanted({"exchange": ANYTHING}) == ""
    fields = {"exchange": "", "routing_key": ANYTHING, "body": [1]}
    assert wanted(fields) == " with exchange='' and body=[1]"


def test_things_are_numbered_and_only_20_of_them_are_listed() -> None:
    assert listed([]) == []
    assert listed(["a", "b"], "") == ["1. a", "2. b"]
    assert len(listed(range(20))) == 20
    assert listed(range(22))[-2:] == ["  20. 19", "  ... and 2 more"]


def test_a_queue_that_is_not_there_may_be_a_slip() -> None:
    assert no_queue("oders", ["orders", "dead"]) == (
        "queue 'oders' does not exist; did you mean 'orders'?\nexisting queues: 'dead', 'orders'"
    )
    assert no_queue("q", [], "these are") == "queue 'q' does not exist\nthese are: none"


def test_a_difference_points_at_it() -> None:
    assert difference("abc", "abd", "") == ["- 'abc'", "?    ^", "", "+ 'abd'", "?    ^", ""] or [
        line for line in difference("abc", "abd", "") if line
    ] == ["- 'abc'", "?    ^", "+ 'abd'", "?    ^"]


def test_parts_that_match_are_no_difference() -> None:
    lines = difference({"a": ANY, "b": [ANY, 1]}, {"a": 5, "b": [6, 2]}, "")
    assert lines[0] == "- {'a': 5, 'b': [6, 1]}"
    assert "+ {'a': 5, 'b': [6, 2]}" in lines


def test_a_key_that_is_missing_or_too_much_is_a_difference() -> None:
    lines = difference({"a": 1}, {"b": 1}, "")
    assert "- {'a': 1}" in lines
    assert "+ {'b': 1}" in lines


def test_values_that_look_the_same_are_said_not_to_be_equal() -> None:
    class Odd:
        def __repr__(self) -> str:
            return "1"

    assert difference(Odd(), 1) == ["     1 is not equal to 1"]


def test_a_function_is_said_not_to_have_accepted_the_value() -> None:
    assert difference(refuse, 3) == [f"     {refuse!r} did not accept 3"]


def test_long_values_cost_no_more_than_their_length_and_show_where_they_differ() -> None:
    def orders(count: int, state: str) -> list[object]:
        return [{"order": number, "state": state} for number in range(count)]

    def cost(count: int) -> int:
        return len(calls(lambda: difference(orders(count, "sent"), orders(count, "paid"))))

    assert cost(40) < 2 * cost(20)
    lines = difference(orders(500, "paid"), [*orders(499, "paid"), 7], "")
    assert lines[0] == "..."
    assert lines[-2:] == ["-  {'order': 499, 'state': 'paid'}]", "+  7]"]
