"""Editing and resending a message in the web UI changes only the edited fields."""

from __future__ import annotations

import json
import zlib
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from celery import Celery

from minibroker import Broker, Properties
from minibroker.wire.amqp import encode_properties
from minibroker.wire.typed_values import Byte, Float, Long, RawLongString, Short

expect = pytest.importorskip("playwright.sync_api").expect
BIG = 1541815603606036481
HEADERS = {
    "big": BIG,
    "long": Long(1),
    "short": Short(2),
    "byte": Byte(3),
    "single": Float(0.5),
    "double": 1.0,
    "decimal": Decimal("1.50"),
    "time": datetime(2024, 1, 2, tzinfo=UTC),
    "bytes": b"\xff\0",
    "raw": RawLongString(b"\xfe"),
    "null": None,
    "digits": "7",
    "nested": {"list": [Short(4), None, True]},
    "a name = with: separators": "two\r\nlines",
}


@pytest.fixture
def broker():
    with Broker(history=100) as broker:
        broker.connect().channel().declare_queue("jobs", durable=True)
        yield broker


@pytest.fixture(params=["#/queues/%2F/jobs", "#/messages"], ids=["queue", "history"])
def view(request, url):
    return f"{url}/{request.param}"


def open_form(page):
    page.get_by_role("button", name="Open message").click()
    page.get_by_role("button", name="Edit and resend").click()
    return page.get_by_role("dialog")


def resend(dialog):
    dialog.get_by_role("button", name="Resend").click()
    expect(dialog).to_have_count(0)


def replace(field, old, new):
    assert old in field.input_value()
    field.fill(field.input_value().replace(old, new))


def take(channel, queue="jobs"):
    return channel.get(queue, no_ack=True).entry.message


def test_an_unedited_message_keeps_its_large_body_and_header_types(
    open_page, view, publish, channel
):
    body = b"mixed\r\nline\rbreaks\n".ljust(500_000, b"x")
    publish("jobs", body, headers=HEADERS, timestamp=HEADERS["time"], priority=3, message_id="1e5")
    page = open_page(view)
    with page.expect_request("**/resend") as request:
        resend(open_form(page))
    assert len(request.value.post_data) < 200
    original, copy = take(channel), take(channel)
    assert copy.body == body
    assert encode_properties(copy.properties) == encode_properties(original.properties)


def test_only_the_edits_change_and_integers_stay_exact(open_page, url, publish, channel):
    headers = {**HEADERS, "compression": "application/x-gzip"}
    body = zlib.compress(b'{"id": %d,\r\n "state": "old"}' % BIG)
    publish("jobs", body, headers=headers, content_type="application/json", type="t", app_id="a")
    dialog = open_form(open_page(f"{url}/#/queues/%2F/jobs"))
    replace(dialog.get_by_label("Body"), "old", "new")
    replace(dialog.get_by_label("Headers"), str(BIG), str(BIG + 2))
    replace(dialog.get_by_label("Headers"), '"short": 2', '"short": 5')
    replace(dialog.get_by_label("Headers"), '"byte": 3,', "")
    replace(dialog.get_by_label("Properties"), "app_id = a", f"correlation_id = {BIG}")
    resend(dialog)
    original, copy = take(channel), take(channel)
    assert zlib.decompress(copy.body) == b'{"id": %d,\r\n "state": "new"}' % BIG
    del headers["byte"]
    headers |= {"big": BIG + 2, "short": Short(5)}
    expected = original.properties.replace(headers=headers, app_id=None, correlation_id=str(BIG))
    assert encode_properties(copy.properties) == encode_properties(expected)


def test_a_celery_task_is_summarised_and_resent(open_page, view, broker, channel):
    with broker.listen() as server, Celery(broker=server.url, set_as_current=False) as app:
        app.conf.task_default_queue = "jobs"
        app.conf.broker_transport_options = {"confirm_publish": True}
        with app.connection_for_write() as connection:
            options = {"retries": 2, "countdown": 60, "connection": connection}
            app.send_task("shop.charge", [41], {"to": "ada"}, **options)
    page = open_page(view)
    expect(page.locator(".message-item")).to_contain_text(
        'shop.charge(41, {"to": "ada"})2 retriesETA'
    )
    dialog = open_form(page)
    replace(dialog.get_by_label("Body"), "41", "42")
    resend(dialog)
    original, copy = take(channel), take(channel)
    assert json.loads(copy.body)[:2] == [[42], {"to": "ada"}]
    assert None in original.headers.values()
    assert encode_properties(copy.properties) == encode_properties(original.properties)


def test_a_dead_letter_goes_to_its_first_queue_unless_the_target_is_changed(
    open_page, url, publish, channel
):
    channel.declare_exchange("dlx", "fanout")
    channel.declare_queue("dead")
    channel.bind_queue("dead", "dlx", "")
    channel.declare_queue("orders", arguments={"x-dead-letter-exchange": "dlx"})
    publish("orders", b"poison")
    channel.reject(channel.get("orders").entry.tag, requeue=False)
    page = open_page(f"{url}/#/queues/%2F/dead")
    dialog = open_form(page)
    dialog.get_by_label("Body").fill("repaired")
    resend(dialog)
    assert take(channel, "orders").body == b"repaired"
    page.get_by_role("button", name="Edit and resend").click()
    dialog.get_by_label("Routing key").fill("jobs")
    resend(dialog)
    assert take(channel).body == b"poison"
    assert channel.declare_queue("dead").message_count == 1


LINE_EDITS = [
    ("MSH|A\rPID|OLD\r", "MSH|A\rPID|NEW\rPV1\r"),
    ("a\r\nb\rc\nd\r\ne", "A\r\nb\rC\nD\r\ne"),
    ("a\r\nb\rc\nd\r\ne\n", "new\r\na\r\nc\nnew\nd\r\nE\n"),
    ("one\r\ntwo 2\rthree 3\nfour", "one\r\nthree 4\nfour"),
    ("a longer line\r\nb\nc\r", "a longer lineb\nc\r"),
    ("x\nx\r\nx\rx\n", "y\nx\r\nx\ry\n"),
    ("a\r\n\r\nb\n\nc\n", "a\r\n\r\nB\n\nc\nd\n"),
    ("a\nb\r\n" * 2000, "A\nB\r\n" * 2000),
    ("a\r\n" + "b\n" * 3000 + "c\rd\n", "a\r\nc\rd\n"),
    ("a\r\nb\n", ""),
]


def test_each_line_keeps_its_line_end(open_page, url):
    script = """async (edits) => {
        const main = document.querySelector("script[type=module]").src;
        const { editableText, withOriginalLineEnds } = await import(new URL("line_ends.js", main));
        return edits.map(([before, after]) => withOriginalLineEnds(before, editableText(after)));
    }"""
    found = open_page(url).evaluate(script, list(map(list, LINE_EDITS)))
    assert found == [after for _, after in LINE_EDITS]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("charset", "codec", "mark"),
    [("utf-8", "utf-8", "\ufeff"), ("utf-16", "utf-16-be", "\ufeff"), ("latin1", "latin1", "")],
)
def test_an_edited_body_keeps_its_encoding(open_page, url, channel, charset, codec, mark):
    text = mark + "old\r\né\xa0\0\rold\n"
    properties = Properties(content_type=f"text/plain; charset={charset}")
    channel.publish("", "jobs", text.encode(codec), properties)
    dialog = open_form(open_page(f"{url}/#/messages"))
    dialog.get_by_label("Body").fill("new\né\xa0\0\nnew\n")
    resend(dialog)
    take(channel)
    assert take(channel).body == text.replace("old", "new").encode(codec)


def test_edited_keys_headers_and_properties_keep_their_other_parts(
    open_page, url, publish, channel
):
    channel.bind_queue("jobs", "amq.fanout", "")
    headers = {"text": "old\rline", "repr": "{'a': 1}", "table": {"is": "old", **HEADERS}}
    publish(
        "old\r\nkey", b"", "amq.fanout", headers=headers, type="old\r", timestamp=HEADERS["time"]
    )
    dialog = open_form(open_page(f"{url}/#/messages"))
    for label in "Routing key", "Headers", "Properties":
        replace(dialog.get_by_label(label), "old", "new")
    replace(dialog.get_by_label("Properties"), "1704153600", "1704153601")
    replace(dialog.get_by_label("Headers"), '"is":', '"is";')
    dialog.get_by_role("button", name="Resend").click()
    expect(dialog.get_by_role("alert")).to_contain_text("table is not valid JSON")
    replace(dialog.get_by_label("Headers"), '"is";', '"is":')
    resend(dialog)
    original, copy = take(channel), take(channel)
    expected = original.properties.replace(timestamp=HEADERS["time"].replace(second=1))
    assert copy.routing_key == "new\r\nkey"
    assert encode_properties(copy.properties) == encode_properties(expected).replace(b"old", b"new")
