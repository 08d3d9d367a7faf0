"""The warnings on the web UI's overview."""

from __future__ import annotations

import pytest

from minibroker import Broker

from ..api_client import ApiClient

expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def broker(request):
    with Broker(history=getattr(request, "param", 100)) as broker:
        yield broker


def entries(page, level=""):
    return page.locator(f".warnings > li{level}")


def test_normal_queues_and_celery_broadcasts_cause_no_warning(
    open_page, url, broker, channel, publish
):
    back_to_jobs = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    channel.declare_queue("jobs")
    channel.consume("jobs")
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    channel.declare_queue("queue-ttl", arguments=back_to_jobs)
    broker.set_policy("delay", "^queue-ttl$", {"message-ttl": 3_600_000})
    channel.declare_queue("message-ttl", arguments=back_to_jobs)
    for name in ("log", "queue-ttl", "message-ttl"):
        publish(name, b"x", expiration="3600000")
    channel.declare_exchange("celeryev", "topic")
    publish("worker.heartbeat", b"{}", "celeryev")
    page = open_page(url)
    expect(page.get_by_role("link", name="queue queue-ttl, 1 message, TTL 1 h")).to_be_visible()
    expect(entries(page)).to_have_count(0)
    # This warning shows that the history has loaded, and that the broadcast is not counted.
    publish("typo", b"x")
    expect(entries(page)).to_contain_text(["1 message was unroutable and dropped"])
    expect(entries(page)).to_have_count(1)


def test_warnings_are_grouped_by_kind_and_are_not_red(open_page, url, channel, publish):
    to_failed = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    queues = {
        **{f"idle.{number}": {} for number in range(9)},
        "failed": {},
        "unrouted": {},
        "jobs": to_failed,
        "expired": {},
        "full": {"x-max-length": 1, "x-overflow": "reject-publish"},
    }
    for name, arguments in queues.items():
        channel.declare_queue(name, arguments=arguments)
        publish(name, b"x")
    channel.reject(channel.get("jobs").entry.tag, requeue=False)
    channel.declare_exchange("orders", arguments={"alternate-exchange": "amq.fanout"})
    channel.bind_queue("unrouted", "amq.fanout", "")
    to_expired = {**to_failed, "x-dead-letter-routing-key": "expired", "x-message-ttl": 0}
    channel.declare_queue("offers", arguments=to_expired)  # it has never had a consumer
    publish("offers", b"x")
    channel.declare_queue("broken", arguments={"x-dead-letter-exchange": "nowhere"})
    page = open_page(url)
    expect(entries(page).locator("strong")).to_have_text(
        [
            "1 dead-letter or alternate target does not exist",
            "1 queue is full and rejects publishes",
            "9 queues have messages but no consumer",
            "Dead letters are waiting in 2 queues",
            "Messages from an alternate exchange are waiting in 1 queue",
        ]
    )
    expect(entries(page).nth(2)).to_contain_text("and 5 more")
    expect(entries(page, ".bad")).to_have_count(0)
    entries(page).get_by_role("link", name="failed").click()
    expect(page.get_by_role("heading", name="failed")).to_be_visible()


def test_a_consumer_that_stops_acking_is_reported(open_page, url, channel, publish):
    channel.declare_queue("jobs")
    channel.consume("jobs")
    publish("jobs", b"x")
    page = open_page(url)
    expect(page.get_by_role("link", name="queue jobs, 1 message")).to_be_visible()
    expect(entries(page)).to_have_count(0)
    page.evaluate("() => { const later = performance.now() + 6e4; performance.now = () => later }")
    expect(entries(page)).to_contain_text(["Messages stay unacked in 1 queue"])


def test_the_unroutable_warning_names_the_routes_and_links_to_the_messages(
    open_page, url, channel, publish
):
    channel.declare_exchange("orders", "direct")
    for _ in range(2):
        publish("order.payed", b"misspelled", "orders")
    publish("jobz", b"no such queue")
    page = open_page(url)
    warning = entries(page, ".bad")
    expect(warning).to_contain_text("3 messages were unroutable and dropped")
    routes = ["orders → order.payed 2", "(default exchange) → jobz 1"]
    expect(warning.locator("li")).to_have_text(routes)
    link = warning.get_by_role("link", name="Show messages")
    expect(link).to_have_attribute("href", "#/messages?outcome=unroutable")
    warning.get_by_role("link", name="jobz").click()
    expect(page.locator(".message-item")).to_have_count(1)
    expect(page.get_by_text("no such queue")).to_be_visible()


@pytest.mark.parametrize("broker", [0], indirect=True)
def test_without_a_history_the_unroutable_warning_links_to_the_routing_test(
    open_page, url, publish
):
    publish("jobz", b"x")
    warning = entries(open_page(url))
    expect(warning).to_contain_text("1 message was unroutable and dropped")
    expect(warning.get_by_role("link")).to_have_text("Test routing")


@pytest.mark.sample(1)
@pytest.mark.parametrize("broker", [0, 100, 1000], indirect=True, ids=["off", "evicted", "stored"])
def test_celery_control_traffic_neither_inflates_nor_hides_the_unroutable_warning(
    open_page, url, broker, channel, publish
):
    for _ in range(3):
        publish("order.piad", b"{}", "amq.topic")
    for exchange in ("celeryev", "celery.pidbox", "reply.celery.pidbox"):
        channel.declare_exchange(exchange, "topic")
        for _ in range(100):
            publish("worker.heartbeat", b"{}", exchange)
    page = open_page(url)
    expect(entries(page).locator("strong")).to_have_text("3 messages were unroutable and dropped")
    if broker._message_history and broker._message_history.limit == 1000:
        expect(entries(page, ".bad").locator("li")).to_have_text(["amq.topic → order.piad 3"])


def test_a_setting_without_effect_is_reported(open_page, url):
    shovel = {"value": {"src-queue": "a", "dest-queue": "b"}}
    ApiClient(url)("PUT", "/parameters/shovel/%2F/mover", shovel)
    warning = entries(open_page(url))
    expect(warning).to_contain_text("1 setting has no effect")
    expect(warning).to_contain_text("mover")
