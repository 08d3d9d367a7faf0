"""The web UI's Messages view: the live tail, search, and a message's journey."""

from __future__ import annotations

import pytest

from minibroker import Broker

expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def broker():
    with Broker(history=200) as broker:
        broker.connect().channel().declare_queue("jobs")
        yield broker


@pytest.fixture
def page(open_page, url):
    page = open_page(f"{url}/#/messages")
    expect(page.get_by_text("No messages yet.")).to_be_visible()
    return page


def rows(page):
    return page.locator(".message-item")


def test_a_paused_tail_keeps_its_rows_and_updates_their_outcomes(page, publish, channel):
    publish("jobs", b"first")
    expect(rows(page)).to_contain_text(["readyfirst"])
    page.get_by_role("button", name="Pause").click()
    for _ in range(60):
        publish("jobs", b"later")
    channel.ack(channel.get("jobs").entry.tag)
    expect(page.get_by_text("60 new messages")).to_be_visible()
    expect(rows(page)).to_contain_text(["ackedfirst"])
    expect(rows(page)).to_have_count(1)
    page.get_by_role("button", name="Resume").click()
    expect(rows(page)).to_have_count(50)
    page.get_by_role("button", name="Load older messages").click()
    expect(rows(page)).to_have_count(61)


def test_the_keyboard_opens_a_message_which_stays_after_its_eviction(page, publish):
    publish("jobs", b"older")
    publish("jobs", b"newer")
    expect(rows(page)).to_have_count(2)
    page.get_by_role("button", name="Pause").focus()
    for key in ("Tab", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(page.get_by_role("region", name="Body")).to_have_text("older")
    for _ in range(200):
        publish("jobs", b"flood")
    expect(page.get_by_text("200 new messages")).to_be_visible()
    expect(page.get_by_role("region", name="Body")).to_have_text("older")
    page.keyboard.press("Escape")
    expect(page.locator(".message")).to_have_count(0)
    expect(rows(page).last.get_by_role("button")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.locator(".message")).to_contain_text("not in the history")


def test_the_tail_reports_skipped_messages(page, publish, broker):
    with broker._model.lock:  # the web UI must receive all of them in one update
        for _ in range(120):
            publish("jobs", b"burst")
    expect(page.get_by_text("Skipping messages")).to_be_visible()


def test_filters_are_stored_in_the_url(page, publish):
    publish("jobs", b"green tea", headers={"shop": "north"})
    publish("jobs", b"black tea", headers={"shop": "south"})
    publish("nowhere", b"coffee")
    page.keyboard.press("/")
    page.keyboard.type("TEA")
    expect(rows(page)).to_have_count(2)
    expect(page.get_by_label("Search messages")).to_be_focused()
    page.get_by_role("button", name="Filters").click()
    page.get_by_label("Header").fill("shop=north")
    expect(rows(page)).to_have_count(1)
    page.reload()
    expect(page.get_by_label("Header")).to_have_value("shop=north")
    expect(rows(page)).to_contain_text(["green tea"])
    page.get_by_label("Outcome").select_option("unroutable")
    page.get_by_role("button", name="Clear the filters").click()
    expect(rows(page)).to_have_count(3)
    assert page.url.endswith("#/messages")


def test_a_message_shows_its_journey_and_links_to_related_messages(page, publish, channel):
    channel.declare_exchange("orders", "topic")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    channel.declare_queue("billing", arguments=arguments)
    channel.bind_queue("billing", "orders", "order.*.paid")
    publish("order.paid", b"lost", "orders", correlation_id="7")
    publish("order.eu.paid", b"poison", "orders", correlation_id="7")
    expect(rows(page)).to_have_count(2)
    page.get_by_role("button", name="Open message").first.click()
    expect(page.locator(".timeline")).to_contain_text("billing")
    channel.reject(channel.get("billing").entry.tag, requeue=False)
    expect(page.locator(".timeline")).to_contain_text("dead-lettered")
    page.get_by_role("link", name="lost").click()
    expect(page.locator(".unroutable")).to_contain_text("queue billing with order.*.paid")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.path().read_bytes() == b"lost"


def test_an_empty_queue_shows_its_recent_messages(open_page, url, publish, channel):
    publish("jobs", b"done")
    publish("elsewhere", b"other")
    channel.get("jobs", no_ack=True)
    page = open_page(f"{url}/#/queues/%2F/jobs")
    expect(rows(page)).to_contain_text(["ackeddone"])
    expect(rows(page)).to_have_count(1)
    page.get_by_role("button", name="Waiting (0)").click()
    expect(page.get_by_text("No messages.")).to_be_visible()


def test_the_view_explains_how_to_turn_the_history_on(open_page):
    with Broker() as broker, broker.listen(management=0) as server:
        page = open_page(f"{server.management_url}/#/messages")
        expect(page.get_by_text("minibroker serve --history")).to_be_visible()


def test_a_queue_shows_its_own_outcome_after_a_fanout(open_page, url, channel, publish):
    channel.declare_queue("audit")
    for queue in ("jobs", "audit"):
        channel.bind_queue(queue, "amq.fanout", "")
    publish("", b"x", "amq.fanout")
    channel.get("jobs", no_ack=True)
    for view, outcome in ("queues/%2F/jobs", "acked"), ("messages?queue=audit", "ready"):
        expect(rows(open_page(f"{url}/#/{view}")).locator(".row-state")).to_have_text([outcome])
