"""Failed work and Celery's control traffic in the web UI."""

import pytest

from minibroker import Broker
from minibroker_client import Worker

from ...client.workers.flavours import fail
from ..celery_messages import TRACEBACK, CeleryMessages

expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def broker():
    with Broker(history=200) as broker:
        yield broker


def test_a_worker_failure_is_one_row_with_a_traceback(open_page, url, broker, publish):
    worker = Worker(broker)
    worker.handler("jobs", retries=1, backoff=0.001)(fail)
    page = open_page(f"{url}/#/messages")
    row, traceback = page.locator(".message-row").last, page.get_by_role("region", name="Traceback")
    with worker:
        publish("jobs", b"7", content_type="application/json")
        expect(page.locator(".row-state .badge")).to_have_text(["dead-lettered"])
    expect(row).to_contain_text("ValueError: cannot process 7")
    row.click()
    expect(traceback).to_contain_text('flavours.py", line')
    expect(page.locator(".timeline b")).to_have_text(
        ["published", "delivered", "failed", "republished", "released", "delivered", "failed",
         "dead-lettered"]
    )  # fmt: skip
    page.goto(f"{url}/#/")
    warnings = page.get_by_role("list", name="Warnings")
    expect(warnings.locator("strong")).to_have_text(["1 job failed"])
    warnings.get_by_role("link", name="jobs").click()
    row = page.get_by_role("list", name="Failed jobs").locator(".message-row")
    expect(row).to_contain_text("ValueError: cannot process 7")
    row.click()
    expect(traceback).to_contain_text('flavours.py", line')


def test_a_celery_task_is_green_only_after_a_reported_success(open_page, url, channel):
    celery = CeleryMessages(channel)
    celery.run("a")
    celery.run("b")
    page = open_page(f"{url}/#/messages")
    page.get_by_role("button", name="Open message 1").click()
    expect(page.get_by_text("Celery also acks a task that fails")).to_be_visible()
    expect(page.locator(".message-list :is(.ok, .step-ok)")).to_have_count(0)
    celery.event("a", "failed")
    celery.event("b", "succeeded")
    expect(page.locator(".row-state .bad")).to_have_text("failed")
    expect(page.locator(".row-state .ok")).to_have_text("succeeded")
    assert page.get_by_role("region", name="Traceback").inner_text() == TRACEBACK.rstrip()


def test_control_traffic_is_hidden_until_it_is_requested(open_page, url, channel):
    celery = CeleryMessages(channel)
    celery.run("a")
    for _ in range(3):
        celery.event("a", "started")
    page = open_page(f"{url}/#/messages")
    rows = page.locator(".message-item")
    expect(rows).to_have_count(1)
    page.get_by_label("Show Celery control traffic (3)").click()
    expect(rows).to_have_count(4)
    expect(rows.locator(".bad")).to_have_count(0)
    page.reload()
    expect(rows).to_have_count(4)
    page.get_by_label("Show Celery control traffic").uncheck()
    expect(rows).to_have_count(1)
    expect(open_page(f"{url}/#/messages?exchange=celeryev").locator(".message-item")).to_have_count(
        3
    )
