"""Actions apply to the messages that the page has shown, although the broker changes meanwhile."""

from urllib.parse import urlsplit

import pytest

from minibroker import Broker

expect = pytest.importorskip("playwright.sync_api").expect


def bodies(broker):
    return [each.body for each in broker.contents.peek("q", count=100).messages]


def confirm(page, name="Delete"):
    page.get_by_role("dialog").get_by_role("button", name=name, exact=True).click()


def test_a_queue_that_is_declared_anew_loses_nothing(open_page, url, broker, channel, publish):
    def declare_anew(body):
        channel.delete_queue("q")
        channel.declare_queue("q")
        publish("q", body)

    declare_anew(b"first")
    page = open_page(f"{url}/#/queues/%2F/q")
    rows = page.locator(".message-item")
    page.get_by_label("Select message 1").check()
    page.get_by_role("button", name="Delete …").click()
    declare_anew(b"second")
    confirm(page)
    expect(page.locator(".notice")).to_contain_text("declared anew")
    expect(rows).to_contain_text(["second"])

    page.get_by_label("Select message 1").check()
    page.mouse.move(0, 0)
    declare_anew(b"third")
    expect(rows).to_contain_text(["third"])
    expect(page.get_by_label("Select message 1")).not_to_be_checked()

    page.get_by_role("button", name="Delete queue").click()
    expect(page.get_by_role("dialog")).to_contain_text("its 1 message?")
    publish("q", b"fourth")
    confirm(page)
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("was not deleted")
    assert bodies(broker) == [b"third", b"fourth"]
    page.get_by_label("even if more messages").check()
    confirm(page)
    expect(page.get_by_role("heading", name="Queues")).to_be_visible()
    assert "q" not in broker.vhosts["/"].queues


def test_ticks_outlast_pages_and_searches_and_a_purge_spares_later_messages(
    open_page, url, broker, channel, publish
):
    channel.declare_queue("q")
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    publish("log", b"event")
    for number in range(1, 31):
        publish("q", b"order %d." % number)
    page = open_page(f"{url}/#/queues/%2F/q")
    page.get_by_label("Select message 2", exact=True).check()
    page.get_by_role("button", name="Next").click()
    page.get_by_label("Select message 30").check()
    page.get_by_label("Search messages").fill("17.")
    expect(page.get_by_text("2 selected, 2 not in this list")).to_be_visible()
    page.get_by_role("button", name="Delete …").click()
    confirm(page)
    expect(page.locator(".notice")).to_contain_text("2 messages deleted")
    assert {b"order 2.", b"order 30."}.isdisjoint(bodies(broker))

    page.get_by_role("button", name="Clear").click()
    page.get_by_role("button", name="Purge").click()
    expect(page.get_by_role("dialog")).to_contain_text("all 28 messages")
    publish("q", b"later")
    confirm(page)
    expect(page.locator(".message-item")).to_contain_text(["later"])
    assert bodies(broker) == [b"later"]

    page.goto(f"{url}/#/queues/%2F/log")
    expect(page.locator(".message-actions button")).to_have_text(["Copy …"])


@pytest.mark.parametrize("view", ["messages", "queues/%2F/q"])
def test_a_resend_is_refused_after_a_restart(open_page, view):
    def fill(broker, body):
        channel = broker.connect().channel()
        channel.declare_queue("q")
        channel.publish("", "q", body)

    with Broker(history=10) as broker, broker.listen(management=0) as server:
        fill(broker, b"chosen")
        port = urlsplit(server.management_url).port
        page = open_page(f"{server.management_url}/#/{view}")
        page.get_by_role("button", name="Open message 1").click()
        page.get_by_role("button", name="Edit and resend").click()
        expect(page.get_by_role("dialog")).to_contain_text("The original stays where it is")
    with Broker(history=10) as broker, broker.listen(management=port):
        fill(broker, b"other")
        confirm(page, "Resend")
        expect(page.locator(".notice")).to_contain_text("has restarted")
        expect(page.locator(".message-row").last).to_contain_text("other")
        assert bodies(broker) == [b"other"]
