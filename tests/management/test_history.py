"""The message history API: outcomes, search, paging, details and resending."""

import json
from urllib.request import Request, urlopen

import pytest

from minibroker import Broker, Properties
from minibroker.cli.remote import tail
from minibroker.management import serve
from minibroker.management.journeys import outcomes, search

from ..support.invariants import check_invariants
from .api_client import ApiClient

DELAYED = {"x-delayed-type": "direct"}


@pytest.fixture
def broker(clock):
    with Broker(clock=clock, history=300) as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def channel(broker):
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        yield channel


def dead_letters_to(queue, **more):
    arguments = {f"x-{name.replace('_', '-')}": value for name, value in more.items()}
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, **arguments}


def settle(channel, queue, how, **options):
    getattr(channel, how)(channel.get(queue).entry.tag, **options)


def only(api):
    [row] = api.get("/history")["messages"]
    return row


def outcome(api):
    row = only(api)
    return row["outcome"], row["outcomes"]


def details(api):
    return api.get(f"/history/%2F/{only(api)['id']}")


def bodies(api, query):
    return [row["preview"] for row in api.get(f"/history?{query}")["messages"]]


# -- Outcomes


def test_a_row_describes_the_message_and_its_route(api, channel, broker):
    channel.bind_queue("q", "amq.topic", "order.*")
    properties = Properties(content_type="text/plain", correlation_id="c", message_id="m")
    channel.publish("amq.topic", "order.new", b"hello", properties)
    page = api.get("/history")
    assert page["messages"] == [
        {
            "id": 1, "revision": page["revision"], "vhost": "/", "time": broker.started_at,
            "exchange": "amq.topic", "routing_key": "order.new", "payload_bytes": 5,
            "content_type": "text/plain", "correlation_id": "c", "message_id": "m",
            "queues": ["q"], "outcome": "ready", "outcomes": ["ready"], "preview": "hello",
            "task": None,
        }
    ]  # fmt: skip
    expected = {"enabled": True, "limit": 300, "stored": 1, "matched": 1, "next": None}
    assert expected.items() <= page.items()


def test_the_outcome_follows_delivery_requeue_and_ack(api, channel):
    channel.publish("", "q", b"x")
    tag = channel.get("q").entry.tag
    assert outcome(api) == ("unacked", ["unacked"])
    channel.nack(tag)
    assert outcome(api) == ("requeued", ["requeued"])
    settle(channel, "q", "ack")
    assert outcome(api) == ("acked", ["requeued", "acked"])


@pytest.mark.parametrize("how", ["get", "consume"])
def test_an_auto_ack_delivery_is_acked(api, channel, how):
    channel.publish("", "q", b"x")
    getattr(channel, how)("q", no_ack=True)
    assert outcome(api) == ("acked", ["acked"])


def test_a_message_without_a_dead_letter_exchange_is_rejected_or_expired(api, channel, clock):
    channel.publish("", "q", b"rejected")
    settle(channel, "q", "reject", requeue=False)
    channel.publish("", "q", b"expired", Properties(expiration="10"))
    clock.advance(1)
    channel.publish("", "q", b"removed")
    channel.purge_queue("q")
    rows = api.get("/history")["messages"]
    assert [row["outcome"] for row in rows] == [row["preview"] for row in rows]


@pytest.mark.parametrize(("overflow", "dropped"), [("drop-head", "1"), ("reject-publish", "2")])
def test_a_full_queue_drops_a_message(api, channel, overflow, dropped):
    channel.declare_queue("short", arguments={"x-max-length": 1, "x-overflow": overflow})
    for body in (b"1", b"2"):
        channel.publish("", "short", body)
    assert bodies(api, "outcome=dropped&queue=short") == [dropped]


def test_after_a_fanout_a_failure_precedes_progress_which_precedes_an_ack(api, channel):
    for queue in "abc":
        channel.declare_queue(queue)
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    settle(channel, "a", "ack")
    assert outcome(api) == ("ready", ["acked", "ready"])
    settle(channel, "b", "reject", requeue=False)
    assert outcome(api) == ("rejected", ["acked", "rejected", "ready"])
    assert only(api)["queues"] == ["a", "b", "c"]


def test_a_stream_does_not_hide_what_happened_in_other_queues(api, channel):
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    for queue in ("log", "q"):
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    settle(channel, "q", "ack")
    assert outcome(api) == ("acked", ["acked"])


def test_a_stream_message_stays_acked_when_it_is_read_again(api, channel):
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    channel.publish("", "log", b"x")
    assert outcome(api) == ("ready", ["ready"])
    channel.qos(10)
    channel.consume("log", arguments={"x-stream-offset": "first"})
    channel.ack(channel.connection.drain(0).tag)
    channel.consume("log", arguments={"x-stream-offset": "first"})
    assert outcome(api) == ("acked", ["acked"])


def test_a_retry_loop_is_one_message_that_ends_as_acked(api, channel, clock):
    channel.declare_queue("work", arguments=dead_letters_to("retry"))
    channel.declare_queue("retry", arguments=dead_letters_to("work", message_ttl=500))
    channel.publish("", "work", b"x")
    for _ in range(2):
        settle(channel, "work", "reject", requeue=False)
        assert only(api)["outcome"] == "dead-lettered"
        clock.advance(1)
    settle(channel, "work", "ack")
    assert outcome(api) == ("acked", ["rejected", "dead-lettered", "expired", "acked"])
    found = details(api)
    assert found["queues"] == ["work", "retry"]
    assert [(step["what"], step["queue"], step["depth"]) for step in found["steps"][:7]] == [
        ("published", "", 0), ("entered", "work", 0), ("delivered", "work", 0),
        ("rejected", "work", 0), ("dead-lettered", "work", 1), ("entered", "retry", 1),
        ("expired", "retry", 1),
    ]  # fmt: skip


def test_an_ack_in_a_dead_letter_queue_does_not_hide_the_failure(api, channel):
    channel.declare_queue("work", arguments=dead_letters_to("q"))
    channel.publish("", "work", b"x")
    settle(channel, "work", "reject", requeue=False)
    settle(channel, "q", "ack")
    assert outcome(api) == ("dead-lettered", ["rejected", "dead-lettered", "acked"])


def test_a_dead_letter_that_is_returned_to_its_queue_is_ready(api, channel, broker):
    channel.declare_queue("work", arguments=dead_letters_to("q"))
    channel.publish("", "work", b"x")
    settle(channel, "work", "reject", requeue=False)
    broker.contents.requeue("q")
    assert outcome(api) == ("ready", ["rejected", "dead-lettered", "ready"])


def test_a_delayed_message_is_delayed_until_it_is_routed(api, channel, clock):
    channel.declare_exchange("later", "x-delayed-message", arguments=DELAYED)
    channel.bind_queue("q", "later", "k")
    for key in ("k", "kk"):
        channel.publish("later", key, key.encode(), Properties(headers={"x-delay": 500}))
    assert bodies(api, "outcome=delayed") == ["kk", "k"]
    clock.advance(1)
    assert bodies(api, "outcome=ready") == ["k"]
    assert bodies(api, "outcome=unroutable") == ["kk"]
    assert api.get("/history/%2F/2")["unroutable"]["nearest"]["destination"] == "q"


def test_a_delayed_message_is_removed_with_its_exchange(api, channel):
    channel.declare_exchange("later", "x-delayed-message", arguments=DELAYED)
    channel.publish("later", "k", b"x", Properties(headers={"x-delay": 500}))
    channel.delete_exchange("later")
    assert outcome(api) == ("removed", ["removed"])
    assert details(api)["unroutable"] is None


def test_a_dead_letter_whose_original_was_evicted_is_listed_on_its_own(api, channel):
    channel.declare_queue("work", arguments=dead_letters_to("q"))
    channel.publish("", "work", b"old")
    for _ in range(300):
        channel.publish("", "nowhere", b"x")
    settle(channel, "work", "reject", requeue=False)
    [row] = api.get("/history?search=old")["messages"]
    assert (row["queues"], row["outcome"]) == (["q"], "dead-lettered")
    assert api.get(f"/history/%2F/{row['id']}")["publisher"] is None


def test_a_wide_fanout_is_acked_although_some_of_its_steps_are_omitted(api, channel):
    queues = [f"q{number}" for number in range(150)]
    for queue in queues:
        channel.declare_queue(queue)
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    for queue in queues:
        settle(channel, queue, "ack")
    assert outcome(api) == ("acked", ["acked"])
    assert details(api)["steps"][100]["text"] == "200 steps omitted"


def test_the_command_line_offers_every_outcome():
    assert tail.OUTCOMES == outcomes.OUTCOMES


# -- Search and paging


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("search=NEEDLE", ["a needle"]),
        ("header=tenant%3Dacme", ["a needle"]),
        ("routing_key=order.*", ["lost", "a needle"]),
        ("correlation_id=c1", ["hay"]),
        ("exchange=amq.default", ["hay"]),
        ("queue=q", ["hay", "a needle"]),
        ("outcome=unroutable", ["lost"]),
        ("queue=q&exchange=amq.topic", ["a needle"]),
        ("search=&queue=&outcome=&count=", ["lost", "hay", "a needle"]),
    ],
)
def test_filters(api, channel, query, found):
    channel.bind_queue("q", "amq.topic", "order.new")
    channel.publish("amq.topic", "order.new", b"a needle", Properties(headers={"tenant": "acme"}))
    channel.publish("", "q", b"hay", Properties(correlation_id="c1"))
    channel.publish("amq.topic", "order.old", b"lost")
    assert bodies(api, query) == found


def test_a_filter_also_matches_dead_letters(api, channel):
    channel.declare_queue("work", arguments=dead_letters_to("q", max_length=1))
    for body in (b"1", b"2"):
        channel.publish("", "work", body)
    assert bodies(api, "header=x-death") == bodies(api, "queue=q") == ["1"]


def test_pages_go_back_in_time(api, channel):
    for number in range(5):
        channel.publish("", "q", b"%d" % number)
    page = api.get("/history?count=3&after=1")
    assert [row["preview"] for row in page["messages"]] == ["4", "3", "2"]
    assert (page["matched"], page["newer"], page["last_id"]) == (5, 4, 5)
    page = api.get(f"/history?count=2&before={page['next']}")
    assert ([row["preview"] for row in page["messages"]], page["next"]) == (["1", "0"], None)


def test_since_returns_changed_messages_in_the_order_of_their_changes(api, channel):
    for body in (b"acked", b"unchanged"):
        channel.publish("", "q", body)
    revision = api.get("/history?count=0")["revision"]
    channel.publish("", "q", b"new")
    settle(channel, "q", "ack")
    assert bodies(api, f"since={revision}") == ["new", "acked"]
    first = api.get(f"/history?since={revision}&count=1")
    assert bodies(api, f"since={first['next']}") == ["acked"]
    assert bodies(api, f"since={first['revision']}") == []


def test_since_reports_evicted_changes_only_if_the_caller_missed_them(api, channel):
    channel.publish("", "q", b"x")
    revision = api.get("/history")["revision"]
    for _ in range(300):
        channel.publish("", "q", b"x")
    page = api.get(f"/history?since={revision}")
    assert (page["evicted"], page["skipped"]) == (1, False)
    channel.publish("", "q", b"x")
    assert api.get(f"/history?since={revision}")["skipped"]
    assert api("GET", "/history/%2F/1").status == 404


def test_since_reports_a_burst_that_was_never_turned_into_trails(api, channel):
    revision = api.get("/history")["revision"]
    for _ in range(2000):
        channel.publish("", "q", b"x")
    assert api.get(f"/history?since={revision}")["skipped"]


@pytest.mark.parametrize(("start", "cursor"), [("", "before"), ("&since=0", "since")])
def test_a_search_that_runs_out_of_time_can_be_continued(api, channel, monkeypatch, start, cursor):
    monkeypatch.setattr(search, "MAX_SECONDS", 0)
    for body in (b"hay", b"needle", b"hay"):
        channel.publish("", "q", body)
    pages = [api.get(f"/history?search=needle{start}")]
    while pages[-1]["next"] is not None:
        pages.append(api.get(f"/history?search=needle&{cursor}={pages[-1]['next']}"))
    assert [(page["matched"], page["partial"]) for page in pages] == [
        (0, True), (1, True), (0, False)
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("count=1001", "at most 1000"),
        ("count=-1", "count: expected a non-negative integer"),
        ("before=x", "before: expected"),
        ("since=1&before=2", "cannot be combined"),
        ("outcome=akced", "did you mean 'acked'"),
    ],
)
def test_an_invalid_query_is_rejected(api, query, reason):
    answer = api("GET", f"/history?{query}")
    assert answer.status == 400
    assert reason in answer.reason


@pytest.mark.integration
def test_a_broker_without_a_history_says_so():
    with Broker() as broker:
        api = ApiClient(serve(broker, "127.0.0.1", 0).url)
        page = api.get("/history")
        assert (page["enabled"], page["messages"]) == (False, [])
        assert api("GET", "/history/%2F/1").reason == "the message history is off"


# -- One message


def test_details_include_the_content_and_the_publisher(api, channel):
    text = '{"id": 1541815603606036481}'
    properties = Properties(content_type="application/json", headers={"none": None})
    channel.publish("", "q", text.encode(), properties)
    found = details(api)
    assert found["content"]["text"] == text
    assert found["properties"] == {"content_type": "application/json", "headers": {"none": None}}
    assert found["typed_headers"] == {"none": None}
    assert (found["publisher"]["user"], found["publisher"]["channel"]) == ("guest", 1)
    assert (found["resendable"], found["unroutable"]) == (True, None)


def test_the_middle_of_a_long_journey_is_left_out(api, channel):
    channel.declare_queue("loop", arguments=dead_letters_to("loop"))
    channel.publish("", "loop", b"x")
    for _ in range(150):
        settle(channel, "loop", "reject", requeue=False)
    steps = details(api)["steps"]
    assert (len(steps), steps[250]["text"]) == (501, "102 steps omitted")
    assert steps[-1]["depth"] == 150


def test_the_body_is_a_download_whatever_its_content_type(api, channel):
    channel.publish("", "q", b"<script>\xff", Properties(content_type="text/html"))
    answer = api("GET", "/history/%2F/1/body")
    assert answer.content == b"<script>\xff"
    assert answer.headers["content-type"] == "application/octet-stream"
    assert answer.headers["content-disposition"].startswith("attachment")


def test_the_event_stream_carries_the_history_and_survives_a_binary_body(api, channel):
    channel.publish("", "q", b"\xff")
    paths = "path=history/%252F/1/body&path=history%3Fqueue%3Dq"
    with urlopen(Request(f"{api.url}/api/live?{paths}", headers=api.headers), timeout=60) as stream:
        lines = [stream.readline() for _ in range(3)]
    assert json.loads(lines[2].removeprefix(b"data: "))["body"]["matched"] == 1


def test_a_partly_stored_body_cannot_be_downloaded_or_resent(api, channel, broker):
    size = broker._message_history.max_bytes // 4 + 1
    channel.publish("", "q", b"x" * size)
    found = details(api)
    assert (found["payload_bytes"], found["resendable"]) == (size, False)
    assert found["content"]["truncated"]
    for answer in (api("GET", "/history/%2F/1/body"), api("POST", "/history/%2F/1/resend")):
        assert answer.status == 400
        assert f"of this message's {size} bytes" in answer.reason


def test_an_acked_message_can_be_edited_and_resent(api, channel):
    properties = Properties(content_type="application/json", headers={"none": None})
    channel.publish("", "q", b'{"n": 1}', properties)
    settle(channel, "q", "ack")
    assert api("POST", "/history/%2F/1/resend", {"text": '{"n": 2}'}).json["routed"]
    message = channel.get("q").entry.message
    assert (json.loads(message.body), message.headers) == ({"n": 2}, {"none": None})


def test_a_dead_lettered_message_is_resent_only_to_the_queue_where_it_died(api, channel):
    channel.declare_queue("dead")
    channel.declare_queue("work", arguments=dead_letters_to("dead"))
    for queue in ("work", "q"):
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    settle(channel, "work", "reject", requeue=False)
    assert details(api)["resend_target"] == {"exchange": "", "routing_key": "work", "queue": "work"}
    assert api("POST", "/history/%2F/1/resend").json["routed"]
    assert api.get("/history")["messages"][0]["queues"] == ["work"]


# -- Unroutable messages


@pytest.mark.parametrize(
    ("key", "nearest"),
    [
        ("order.craeted.eu", "order.created.*"),
        ("order.created", "order.created.*"),
        ("invoices.paid.eu", "invoice.#"),
        ("eu.shop.eror", "#.error"),
        ("Order.Shipped.eu", "order.shipped.*"),
    ],
)
def test_an_unroutable_message_has_the_nearest_binding(api, channel, key, nearest):
    for pattern in ("*.*.*.*", "order.shipped.*", "order.created.*", "invoice.#", "#.error"):
        channel.bind_queue("q", "amq.topic", pattern)
    channel.publish("amq.topic", key, b"x")
    found = details(api)["unroutable"]
    assert found["reason"] == f"No binding of exchange 'amq.topic' matches routing key {key!r}."
    assert found["nearest"]["routing_key"] == nearest
    assert "does not match" in found["nearest"]["because"]


def test_the_nearest_headers_binding_has_the_most_matching_headers(api, channel):
    channel.declare_queue("pdf")
    channel.bind_queue("q", "amq.headers", "", {"kind": "log"})
    channel.bind_queue("pdf", "amq.headers", "", {"kind": "report", "format": "pdf"})
    channel.publish(
        "amq.headers", "", b"x", Properties(headers={"kind": "report", "format": "PDF"})
    )
    nearest = details(api)["unroutable"]["nearest"]
    assert nearest["destination"] == "pdf"
    assert "differ only in case" in nearest["because"]


def test_a_misspelled_queue_name_is_recognized(api, channel):
    channel.declare_queue("invoices")
    channel.publish("", "invoice", b"x")
    assert details(api)["unroutable"]["nearest"]["destination"] == "invoices"
    channel.declare_queue("invoice")
    assert "would now be routed" in details(api)["unroutable"]["reason"]


def test_the_reason_says_if_the_topology_has_changed(api, channel):
    channel.declare_exchange("e", arguments={"alternate-exchange": "ae"})
    channel.publish("e", "k", b"x", Properties(headers={"BCC": ["hidden"]}))
    assert details(api)["unroutable"] == {
        "reason": "Exchange 'e' has no bindings, and its alternate exchange 'ae' does not exist.",
        "nearest": None,
    }
    channel.bind_queue("q", "e", "hidden")
    assert "changed since: it would now reach queue 'q'" in details(api)["unroutable"]["reason"]
    channel.delete_exchange("e")
    assert "has since been deleted" in details(api)["unroutable"]["reason"]


def test_an_unroutable_dead_letter_is_dropped_and_explained(api, channel):
    channel.declare_exchange("dlx", internal=True)
    channel.bind_queue("q", "dlx", "works")
    channel.declare_queue("work", arguments={"x-dead-letter-exchange": "dlx"})
    channel.publish("", "work", b"x")
    settle(channel, "work", "reject", requeue=False)
    assert outcome(api) == ("dropped", ["rejected", "dead-lettered", "dropped"])
    found = details(api)["unroutable"]
    assert found["reason"].startswith("The dead letter from queue 'work' reached no queue")
    assert found["nearest"]["routing_key"] == "works"


def test_a_delayed_job_is_resent_to_the_queue_in_which_it_failed(api, channel):
    for name, to in ("later", "work"), ("work", "dead"), ("dead", "nowhere"):
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": to}
        channel.declare_queue(name, arguments=route)
    channel.publish("", "later", b"job", Properties(expiration="0"))
    channel.reject(channel.get("work").entry.tag, requeue=False)
    assert details(api)["resend_target"]["queue"] == "work"
