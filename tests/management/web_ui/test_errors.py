"""Refused messages, client errors and failed tasks in the web UI."""

from datetime import UTC, datetime

import pytest

from minibroker import Broker, Properties
from minibroker.wire.amqp import spec

from ...server.pair import Client, publish_frames
from ..api_client import ApiClient
from ..celery_messages import CeleryMessages

expect = pytest.importorskip("playwright.sync_api").expect
SENT_AT = datetime(2024, 1, 1, tzinfo=UTC)


@pytest.fixture
def broker():
    with Broker(history=100) as broker:
        yield broker


def test_the_overview_leads_from_errors_to_their_details(open_page, url, broker, channel):
    channel.declare_exchange("<b>events", "topic")
    Client(broker).open(1).send(1, spec.QueueDeclare("probe", passive=True))
    for _ in range(2):
        Client(broker).open(1).publish(1, b"order-1031", exchange="<b>evnets")
    ApiClient(url, "<i>ann", "hunter2")("GET", "/whoami")
    celery = CeleryMessages(channel)
    celery.run("a")
    celery.event("a", "failed")
    page = open_page(url)
    warnings = page.get_by_role("list", name="Warnings")
    titles = ["2 channel errors", "1 failed login", "1 Celery task failed"]
    expect(warnings.locator("strong")).to_have_text(titles)
    expect(warnings).to_contain_text("user <i>ann")

    warnings.get_by_role("link", name="no exchange '<b>evnets'").click()
    expect(page.locator(".row-state .bad")).to_have_text(["refused", "refused"])
    page.get_by_role("button", name="Open message 1").click()
    expect(page.locator(".result")).to_contain_text("Did you mean exchange <b>events?")

    page.go_back()
    warnings.get_by_role("link", name="shop.pay: KeyError('card')").click()
    expect(page.get_by_role("region", name="Traceback")).to_be_visible()

    page.go_back()
    warnings.get_by_role("link", name="no such user").click()
    kinds = page.get_by_role("table", name="Client errors").locator(".badge")
    expect(kinds).to_have_text(["failed login"])
    page.get_by_role("link", name="Show all kinds").click()
    expect(kinds).to_have_text(["failed login", "channel error", "existence check"])


def test_the_messages_behind_a_refused_publish_are_counted(open_page, url, broker):
    Client(broker).open(1).feed(publish_frames(1, b"order", exchange="evnets") * 100)
    page, text = open_page(url), "99 later messages were discarded"
    expect(page.locator(".warnings .bad strong")).to_have_text(f"1 channel error, and {text}")
    page.get_by_role("link", name="Show details").click()
    expect(page.get_by_role("table", name="Client errors")).to_contain_text(text)
    page.get_by_role("link", name="Show refused messages").click()
    page.locator(".message-row", has_text=text).click()
    expect(page.locator(".result")).to_contain_text(text)


def test_clearing_the_history_ends_its_warnings(open_page, url, broker, channel, publish):
    celery = CeleryMessages(channel)
    celery.run("a")
    celery.event("a", "failed")
    Client(broker).open(1).publish(1, b"", exchange="evnets")
    for key in ("typo", "celery"):
        publish(key, b"")
    page = open_page(url)
    titles = page.locator(".warnings strong")
    expect(titles).to_have_count(4)
    page.goto(f"{url}/#/messages")
    page.get_by_role("button", name="Pause").click()
    page.get_by_role("button", name="Clear history").click()
    page.get_by_role("dialog").get_by_role("button", name="Clear history").click()
    expect(page.get_by_text("No messages yet.")).to_be_visible()
    publish("other typo", b"")
    page.goto(f"{url}/#/")
    expect(titles).to_have_text(
        ["1 message was unroutable and dropped", "1 queue has messages but no consumer"]
    )


def test_a_message_links_to_the_routing_test_with_its_headers(open_page, url, broker):
    broker.add_vhost("a&b")
    channel, headers = broker.connect("a&b").channel(), {"shop": 7, "id": "7", "a=b": "x\ny"}
    channel.declare_queue("jobs", durable=True)
    channel.bind_queue("jobs", "amq.headers", "", headers)
    channel.publish("amq.headers", "k#1", b"", Properties(headers=headers | {"at": SENT_AT}))
    page = open_page(f"{url}/#/messages/a%26b/1")
    page.get_by_role("link", name="Test the routing").click()
    expect(page.get_by_text("The message would be routed to jobs.")).to_be_visible()
    expect(page.get_by_label("Routing key")).to_have_value("k#1")


def test_a_form_shows_errors_as_plain_text_and_recovers_after_an_outage(open_page, url, broker):
    broker.add_vhost("shop")
    page = open_page(f"{url}/#/exchanges")
    expect(page.get_by_role("table")).to_be_visible()
    page.route("**/api/**", lambda route: route.abort())
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # ends the event stream
    expect(page.locator("#state")).to_have_text("Offline")
    page.get_by_role("button", name="Declare an exchange").click()
    dialog = page.get_by_role("dialog")
    error, submit = dialog.get_by_role("alert"), dialog.get_by_role("button", name="Declare")
    dialog.get_by_label("Name").fill("events")
    submit.click()
    expect(error).to_have_text("The broker did not respond.")

    page.unroute("**/api/**")
    expect(dialog.get_by_label("Virtual host").locator("option")).to_have_text(["/", "shop"])
    expect(error).to_be_hidden()
    expect(page.locator("#notices")).to_be_empty()
    dialog.get_by_label("Arguments").fill("alternate-exchange = 5")
    submit.click()
    expect(error).to_contain_text("the value cannot be a number")

    texts = {
        "540 NOT_IMPLEMENTED - streams cannot be purged": "streams cannot be purged",
        "invalid expiration '-1': {value_negative,-1}": (
            "invalid expiration '-1': the value cannot be negative"
        ),
        "[{key_missing,read},{key_missing,write}]": "Missing fields: read, write",
        "vhost_not_found": "The vhost does not exist.",
        "": "The broker could not handle the request (HTTP status 400).",
    }
    translate = """async (reasons) => {
        const { reasonText } = await import("./page/reasons.js");
        return reasons.map((reason) => reasonText(400, { reason }));
    }"""
    assert page.evaluate(translate, list(texts)) == list(texts.values())
