"""The query syntax and the time range, in the history and in a queue."""

import json
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest

from minibroker import Broker, Properties
from minibroker.common.unix_time import utc_datetime
from minibroker.management.message_filter import MessageFilter
from minibroker.model.message import Message

ORDER = {
    "order": 1234, "to": "Zoë Ann", "note": 'a "b" -c \\ d/\n😀', "sum": -5, "empty": "",
    "steps": [-1.5, "x y", "-z", {"at": [1, -2]}, [], -7], "paid": True,
}  # fmt: skip
STYLES = [{}, {"separators": (",", ":"), "ensure_ascii": False}, {"separators": (" ,\r\n", " : ")}]
PEEK = "/queues/%2F/q/peek"


def matches(style, **fields):
    properties = Properties(headers={"trace": {"host": "web"}})
    message = Message("", "eu", properties, json.dumps(ORDER, **style).encode())
    return MessageFilter.from_fields(fields).matches(message)


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("escapes", [True, False])
def test_every_line_of_formatted_json_finds_its_message(style, escapes):
    text = json.dumps(ORDER, indent=2, ensure_ascii=escapes)
    queries = [text, *text.splitlines(), '"at": [1, -2]', '"paid": true,', '"host": "web"']
    assert [each for each in queries if not matches(style, query=each)] == []


@pytest.mark.parametrize("style", STYLES)
def test_words_phrases_and_exclusions_must_all_hold(style):
    matching = ["ann EU web", '"zoë ann"', '"zoë a', "ann -bob", '-"paid": false', "ann -", " "]
    matching += ['"sum": -5, "order": 1234', "ann -99"]
    others = ["ann bob", '"ann zoë"', "ann -web", "-zoë", '-"zoë ann"', '-"paid": true']
    others += ['"order": 123,', '"order": -5', "ann -1234", '-"1234"']
    assert [each for each in matching + others if matches(style, query=each)] == matching


def test_search_is_one_literal_text():
    assert matches({}, search="-c")
    assert not any(matches({}, search=each) for each in ["-bob", "ann zoë", '"order":1234'])


@pytest.fixture
def broker(clock):
    with Broker(clock=clock, history=3) as broker:
        yield broker


@pytest.fixture
def channel(broker):
    return broker.connect().channel()


def in_both(api, fields):
    waiting = api("POST", PEEK, fields).json["messages"]
    recent = api.get(f"/history?{urlencode(fields)}")["messages"]
    assert [each["payload"] for each in waiting] == [each["preview"] for each in reversed(recent)]
    return "".join(each["payload"] for each in waiting)


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_a_time_range_includes_both_ends(broker, api, channel, clock, kind):
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    for body in b"a", b"b", b"c":
        clock.advance(60)
        channel.publish("", "q", body)
    middle = api.get("/history")["messages"][1]["time"]
    assert in_both(api, {"from": middle}) == "bc"
    assert in_both(api, {"until": utc_datetime(middle / 1000).isoformat()}) == "ab"
    assert in_both(api, {"from": middle, "query": "-b"}) == "c"


def test_a_dead_letter_is_searched_together_with_its_original(api, channel, clock):
    channel.declare_queue("q", durable=True)
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("work", durable=True, arguments=arguments)
    channel.publish("", "work", b"a")
    clock.advance(60)
    channel.reject(channel.get("work").entry.tag, requeue=False)
    assert in_both(api, {"until": api.get("/history")["messages"][0]["time"]}) == "a"
    assert in_both(api, {"query": "-rejected"}) == ""


def test_messages_beyond_the_history_use_their_timestamp_or_count_as_undated(api, channel):
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"old", Properties(timestamp=datetime(1990, 1, 1, tzinfo=UTC)))
    for _ in range(5):
        channel.publish("", "q", b"new")
    page = api("POST", PEEK, {"from": "1989-01-01", "until": "1991-01-01"}).json
    assert ([each["payload"] for each in page["messages"]], page["undated"]) == (["old"], 2)


@pytest.mark.parametrize("fields", [{"from": "noon"}, {"until": [1]}, {"from": 2, "until": 1}])
def test_an_invalid_time_range_is_rejected(api, channel, fields):
    channel.declare_queue("q", durable=True)
    assert api("POST", PEEK, fields).status == 400
    assert api("GET", f"/history?{urlencode(fields)}").status == 400
