"""`UnsettledMessages` loses no message and preserves the order across retries."""

from __future__ import annotations

from itertools import repeat

from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.bridge.transforms import OutgoingMessage
from minibroker_client.bridge.unsettled import UnsettledMessages

from ...support.client_invariants import check_invariants


def message(tag: int, key: str = "k", level: int = 0) -> OutgoingMessage:
    return OutgoingMessage(tag, key, b"", {"message_id": str(tag)}, size=10, level=level)


def held(sent: int, unsent: int) -> UnsettledMessages:
    unsettled = UnsettledMessages()
    for tag in range(1, sent + unsent + 1):
        unsettled.add(message(tag))
    for tag in range(1, sent + 1):
        outgoing = unsettled.unsent.popleft()
        outgoing.number = tag
        unsettled.sent.append(outgoing)
    check_invariants(unsettled)
    return unsettled


def tags(messages: object) -> list[int]:
    return [each.tag for each in messages]


@given(st.lists(st.sampled_from([True, False, None])), st.integers(0, 5))
def test_confirmed_messages_are_removed_and_the_rest_is_republished_in_order(
    answers: list[bool | None], unsent: int
) -> None:
    state = held(len(answers), unsent)
    found = state.pop_answered(lambda number: answers[number - 1], answers.count(None))
    expected = [(tag, ok) for tag, ok in enumerate(answers, 1) if ok is not None]
    assert [(outgoing.tag, ok) for outgoing, ok in found] == expected
    unanswered = [tag for tag, ok in enumerate(answers, 1) if ok is None]
    assert tags(state.reset_sent()) == unanswered
    check_invariants(state)
    assert tags(state.unsent) == unanswered + [len(answers) + 1 + each for each in range(unsent)]


def test_a_failed_publish_has_no_confirm() -> None:
    state = held(1, 0)
    state.sent[0].number = -1
    assert state.pop_answered(lambda _: True, 0) == []
    assert tags(state.reset_sent()) == [1]


def test_a_message_overtakes_messages_of_a_lower_priority() -> None:
    state = UnsettledMessages()
    for tag, level in enumerate((0, 0, 5, 0, 9, 5), 1):
        state.add(message(tag, level=level))
    assert tags(state.unsent) == [5, 3, 6, 1, 2, 4]


def test_a_republished_message_is_no_longer_marked_as_returned() -> None:
    state = held(2, 0)
    state.sent[1].returned = "unroutable"
    assert [each.returned for each in state.reset_sent()] == [None, None]


def test_the_in_flight_limit_ramps_up_after_a_connection_loss() -> None:
    state = held(0, 20)
    state.slow_start()
    at_once = []
    while state.unsent:
        sent = 0
        while state.unsent and state.can_publish(sent):
            outgoing = state.unsent.popleft()
            outgoing.number = outgoing.tag
            state.sent.append(outgoing)
            sent += 1
        at_once.append(sent)
        for outgoing, _ in state.pop_answered(lambda _: True, 0):
            state.on_confirmed(outgoing)
    assert at_once[0] == 1
    assert len(at_once) < 5


def test_nacked_messages_are_republished_one_at_a_time() -> None:
    state = held(0, 5)
    state.slow_start(3)
    for _ in range(3):
        assert state.can_publish(0)
        assert not state.can_publish(1)
        state.on_confirmed(state.unsent.popleft())
    state.on_confirmed(state.unsent.popleft())
    assert state.can_publish(1)


def test_a_rejected_message_is_overtaken_and_retried() -> None:
    state = held(0, 3)
    refused = state.unsent.popleft()
    assert state.set_aside(refused, False, repeat(5.0), now=0)
    assert (tags(state.unsent), state.aside) == ([2, 3], 1)
    state.retry_due(4.0)
    assert tags(state.unsent) == [2, 3]
    state.retry_due(5.0)
    assert tags(state.unsent) == [1, 2, 3]
    assert state.aside == 1
    assert not state.set_aside(state.unsent.popleft(), False, repeat(5.0), now=5)
    state.retry_due(9.0)
    assert tags(state.unsent) == [2, 3]
    state.retry_due(10.0)
    state.on_confirmed(state.unsent.popleft())
    assert state.aside == 0
    check_invariants(state)


def test_messages_with_a_rejected_routing_key_wait_in_order() -> None:
    state = UnsettledMessages()
    for tag, key in enumerate("abab", 1):
        state.add(message(tag, key))
    state.set_aside(state.unsent.popleft(), True, repeat(5.0), now=0)
    state.add(message(5, "a"))
    assert (tags(state.unsent), state.aside) == ([2, 4], 3)
    state.retry_due(5.0)
    assert tags(state.unsent) == [1, 2, 4]
    state.on_confirmed(state.unsent.popleft())
    assert (tags(state.unsent), state.aside) == ([3, 5, 2, 4], 0)


def test_the_next_message_is_retried_when_the_probe_of_a_group_expires() -> None:
    state = held(0, 3)
    state.set_aside(state.unsent.popleft(), True, repeat(5.0), now=0)
    state.retry_due(5.0)
    for tag in (1, 2, 3):
        assert tags(state.unsent) == [tag]
        state.settled(state.unsent.popleft())
        state.retry_due(5.0)
    assert (len(state), state.aside, state.size) == (0, 0, 0)


def test_in_strict_order_all_messages_wait_for_a_rejected_one() -> None:
    state = UnsettledMessages(in_order=True)
    for tag, key in enumerate("abc", 1):
        state.add(message(tag, key))
    state.set_aside(state.unsent.popleft(), False, repeat(5.0), now=0)
    state.add(message(4))
    assert tags(state.unsent) == []
    state.retry_due(5.0)
    assert tags(state.unsent) == [1]
    state.on_confirmed(state.unsent.popleft())
    assert tags(state.unsent) == [2, 3, 4]


def test_a_message_that_broke_a_connection_is_sent_alone() -> None:
    state = held(0, 2)
    state.unsent[0].send_alone = True
    assert state.can_publish(0)
    state.sent.append(state.unsent.popleft())
    assert not state.can_publish(1)


def test_losing_the_source_clears_all_messages() -> None:
    state = held(2, 1)
    state.slow_start()
    state.clear()
    assert (len(state), state.size) == (0, 0)
