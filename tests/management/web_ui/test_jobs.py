"""A work queue's jobs in the web UI."""

import pytest

from minibroker import Properties
from minibroker_client import JobClient

expect = pytest.importorskip("playwright.sync_api").expect


def test_delayed_jobs_are_shown_under_their_queue_and_cancelled(open_page, url, broker):
    with JobClient(broker) as rpc:
        for number in range(10):
            rpc.send("jobs", {"order": number}, delay=4096)
        rpc.send("jobs", "<i>last</i>", delay=16384, message_id="<b>a/1</b>")
    page = open_page(f"{url}/#/queues")
    page.get_by_role("row").filter(has_text="11 delayed jobs").get_by_role("link").click()
    rows = page.get_by_role("table", name="Delayed jobs").locator("tbody tr")
    expect(rows).to_have_count(10)
    page.get_by_role("button", name="Later jobs").click()
    expect(rows).to_contain_text(["in 5 h<b>a/1</b><i>last</i>"])
    page.get_by_role("button", name="Cancel job").click()
    page.get_by_role("button", name="Remove the job").click()
    expect(page.get_by_role("heading", name="Delayed jobs (10)")).to_be_visible()
    page.get_by_role("button", name="Earlier jobs").click()
    expect(rows.first).to_contain_text('{"order": 0}')


def test_failed_jobs_are_shown_first_and_retried_discarded_or_purged(open_page, url, broker):
    channel = broker.connect().channel()
    for name in ("jobs", "jobs.dead"):
        channel.declare_queue(name, durable=True)
    failure = {"x-original-queue": "jobs", "x-attempts": 3, "x-exception-type": "<i>OSError</i>"}
    for name in "abc":
        channel.publish("", "jobs.dead", b"photo", Properties(message_id=name, headers=failure))
    page = open_page(f"{url}/#/queues/%2F/jobs")
    rows = page.get_by_role("table", name="Failed jobs").locator("tbody tr")
    expect(rows.first).to_contain_text("aphoto<i>OSError</i>3")
    rows.first.get_by_role("button", name="Retry job").click()
    expect(rows).to_have_count(2)
    rows.first.get_by_role("button", name="Discard job").click()
    page.get_by_role("button", name="Remove the job").click()
    expect(rows).to_have_count(1)
    page.get_by_role("button", name="Delete all failed jobs").click()
    page.get_by_role("button", name="Delete the jobs").click()
    expect(page.get_by_text("No failed jobs.")).to_be_visible()
    page.get_by_role("button", name="Ready (1)").click()
    expect(page.get_by_role("table", name="Ready jobs")).to_contain_text("aphoto")
