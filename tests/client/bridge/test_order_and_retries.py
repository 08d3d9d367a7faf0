"""The messages between two brokers: none is forgotten, and the order stays."""

from __future__ import annotations

from itertools import repeat

from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.bridge.transforms import OutgoingMessage
from minibroker_client.bridge.unsettled import UnsettledMessages
from minibroker_client.transport.base import Returned


def message(tag: int, key: str = "k", level: int = 0) -> OutgoingMessage:
    return OutgoingMessage(tag, key, b"", {"message_id": str(tag)}, size=10, level=level)


def held(sent: int, unsent: int) -> UnsettledMessages:
    made = UnsettledMessages()
    for tag in range(1, sent + unsent + 1):
        made.add(message(tag))
    for tag in range(1, sent + 1):
        outgoing = made.unsent.popleft()
        outgoing.number = tag
        made.sent.append(outgoing)
    made._check()
    return made


def tags(messages: object) -> list[int]:
    return [each.tag for each in messages]  # type: ignore[attr-defined]  # some iterable of them


@given(st.lists(st.sampled_from([True, False, None])), st.integers(0, 5))
def test_what_is_answered_leaves_and_the_rest_goes_again_in_order(
    answers: list[bool | None], unsent: int
) -> None:
    state = held(len(answers), unsent)
    found = state.answered(lambda number: answers[number - 1], answers.count(None))
    expected = [(tag, ok) for tag, ok in enumerate(answers, 1) if ok is not None]
    assert [(outgoing.tag, ok) for outgoing, ok in found] == expected
    unanswered = [tag for tag, ok in enumerate(answers, 1) if ok is None]
    assert tags(state.take_back()) == unanswered
    state._check()
    assert tags(state.unsent) == unanswered + [len(answers) + 1 + each for each in range(unsent)]


def test_a_publish_that_failed_has_no_answer() -> None:
    state = held(1, 0)
    state.sent[0].number = -1
    assert state.answered(lambda _: True, 0) == []
    assert tags(state.take_back()) == [1]


def test_a_message_goes_before_those_of_a_lower_priority() -> None:
    state = UnsettledMessages()
    for tag, level in enumerate((0, 0, 5, 0, 9, 5), 1):
        state.add(message(tag, level=level))
    assert tags(state.unsent) == [5, 3, 6, 1, 2, 4]


def returned(message_id: str) -> Returned:
    return Returned(Message("e", "k", Properties(message_id=message_id), b""), 312, "NO_ROUTE")


def test_what_came_back_is_known_by_its_id_and_is_published_again() -> None:
    state = held(3, 0)
    state.came_back(returned("2"))
    state.came_back(returned("unknown"))
    assert [each.returned is not None for each in state.sent] == [False, True, False]
    assert state.sent[1].returned == (
        "the message is unroutable (NO_ROUTE; exchange 'e', routing key 'k')"
    )
    assert [each.returned for each in state.take_back()] == [None, None, None]


def test_of_two_with_one_id_each_comes_back_once() -> None:
    state = held(2, 0)
    state.sent[1].values = state.sent[0].values
    state.came_back(returned("1"))
    assert state.sent[1].returned is None
    state.came_back(returned("1"))
    assert state.sent[1].returned is not None


def test_of_two_with_one_id_it_is_the_one_with_that_body_which_came_back() -> None:
    state = held(2, 0)
    state.sent[1].values = state.sent[0].values
    state.sent[0].body = b"routed"
    state.came_back(returned("1"))
    assert [each.returned is not None for each in state.sent] == [False, True]


def test_after_a_loss_few_go_and_then_more_and_more() -> None:
    state = held(0, 20)
    state.one_by_one()
    at_once = []
    while state.unsent:
        sent = 0
        while state.unsent and state.may_go(sent):
            outgoing = state.unsent.popleft()
            outgoing.number = outgoing.tag
            state.sent.append(outgoing)
            sent += 1
        at_once.append(sent)
        for outgoing, _ in state.answered(lambda _: True, 0):
            state.passed(outgoing)
    assert at_once[0] == 1
    assert len(at_once) < 5


def test_after_a_refusal_one_goes_at_a_time_until_those_are_through() -> None:
    state = held(0, 5)
    state.one_by_one(3)
    for _ in range(3):
        assert state.may_go(0)
        assert not state.may_go(1)
        state.passed(state.unsent.popleft())
    state.passed(state.unsent.popleft())
    assert state.may_go(1)


def test_others_pass_by_a_message_that_is_refused_and_it_is_tried_again() -> None:
    state = held(0, 3)
    refused = state.unsent.popleft()
    assert state.put_aside(refused, False, repeat(5.0), now=0)
    assert (tags(state.unsent), state.aside) == ([2, 3], 1)
    state.retry_due(4.0)
    assert tags(state.unsent) == [2, 3]
    state.retry_due(5.0)
    assert tags(state.unsent) == [1, 2, 3]
    assert state.aside == 1
    assert not state.put_aside(state.unsent.popleft(), False, repeat(5.0), now=5)
    state.retry_due(9.0)
    assert tags(state.unsent) == [2, 3]
    state.retry_due(10.0)
    state.passed(state.unsent.popleft())
    assert state.aside == 0
    state._check()


def test_when_a_routing_key_is_refused_its_messages_wait_in_order() -> None:
    state = UnsettledMessages()
    for tag, key in enumerate("abab", 1):
        state.add(message(tag, key))
    state.put_aside(state.unsent.popleft(), True, repeat(5.0), now=0)
    state.add(message(5, "a"))
    assert (tags(state.unsent), state.aside) == ([2, 4], 3)
    state.retry_due(5.0)
    assert tags(state.unsent) == [1, 2, 4]
    state.passed(state.unsent.popleft())
    assert (tags(state.unsent), state.aside) == ([3, 5, 2, 4], 0)


def test_when_the_one_that_is_tried_for_others_expires_the_next_is_tried() -> None:
    state = held(0, 3)
    state.put_aside(state.unsent.popleft(), True, repeat(5.0), now=0)
    state.retry_due(5.0)
    for tag in (1, 2, 3):
        assert tags(state.unsent) == [tag]
        state.settled(state.unsent.popleft())
        state.retry_due(5.0)
    assert (len(state), state.aside, state.size) == (0, 0, 0)


def test_in_strict_order_all_wait_for_the_one_that_is_refused() -> None:
    state = UnsettledMessages(in_order=True)
    for tag, key in enumerate("abc", 1):
        state.add(message(tag, key))
    state.put_aside(state.unsent.popleft(), False, repeat(5.0), now=0)
    state.add(message(4))
    assert tags(state.unsent) == []
    state.retry_due(5.0)
    assert tags(state.unsent) == [1]
    state.passed(state.unsent.popleft())
    assert tags(state.unsent) == [2, 3, 4]


def test_what_has_cost_a_connection_goes_alone() -> None:
    state = held(0, 2)
    state.unsent[0].alone = True
    assert state.may_go(0)
    state.sent.append(state.unsent.popleft())
    assert not state.may_go(1)


def test_a_lost_source_takes_all_with_it() -> None:
    state = held(2, 1)
    state.one_by_one()
    state.clear()
    assert (len(state), state.size) == (0, 0)
