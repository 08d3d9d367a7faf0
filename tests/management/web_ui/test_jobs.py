"""A work queue's jobs in the web UI."""

from queue import SimpleQueue

import pytest

from minibroker_client import JobClient, Worker, progress

expect = pytest.importorskip("playwright.sync_api").expect

from .test_layout import CHECKS  # noqa: E402 -- requires Playwright

FAILURE = {
    "x-original-queue": "jobs", "x-attempts": 3, "x-exception-type": "<i>OSError</i>",
    "x-exception-traceback": "Traceback: the disk is full",
}  # fmt: skip


def jobs_of(page, state):
    return page.get_by_role("list", name=f"{state} jobs").locator(".message-row")


def click(page, *names):
    for name in names:
        page.get_by_role("button", name=name).click()


def test_delayed_jobs_are_paged_searched_and_cancelled(open_page, url, broker):
    with JobClient(broker) as rpc:
        for number in range(10):
            rpc.send("jobs", {"order": number}, delay=4096)
        rpc.send("jobs", "<i>last</i>", delay=16384, message_id="<b>a/1</b>")
    page = open_page(f"{url}/#/queues")
    page.get_by_role("row").filter(has_text="11 delayed jobs").get_by_role("link").click()
    rows = jobs_of(page, "Delayed")
    expect(page.get_by_text("Page 1, with 10 of 11 jobs")).to_be_visible()
    click(page, "Next")
    expect(rows).to_contain_text(["<b>a/1</b><i>last</i>in 5 h"])
    rows.click()
    click(page, "Cancel job", "Remove the job")
    expect(page.get_by_role("heading", name="Delayed jobs (10)")).to_be_visible()
    page.get_by_label("Search jobs").fill('"order": 7')
    expect(rows).to_contain_text(['{"order": 7}'])
    expect(rows).to_have_count(1)
    expect(page.get_by_role("button", name="Delete all delayed jobs")).to_be_hidden()


def test_failed_jobs_with_one_id_are_changed_and_counted_as_shown(open_page, url, channel, publish):
    def fail(*bodies):
        for body in bodies:
            publish("jobs.dead", body, message_id="same", headers=FAILURE)

    for name in ("jobs", "jobs.dead"):
        channel.declare_queue(name, durable=True)
    fail(b"one", b"two", b"three", b"four")
    page = open_page(url, viewport={"width": 390, "height": 800})
    failed = page.get_by_role("list", name="Warnings").get_by_text("jobs failed")
    expect(failed).to_have_text("4 jobs failed")
    page.get_by_role("list", name="Warnings").get_by_role("link", name="jobs").click()
    rows = jobs_of(page, "Failed")
    rows.nth(2).click()
    expect(page.get_by_role("region", name="Traceback")).to_contain_text("the disk is full")
    assert page.evaluate(CHECKS) == []
    click(page, "Discard job", "Remove the job")
    expect(rows).to_contain_text(["one<i>OSError</i>", "two", "four"])

    rows.nth(1).click()
    rows.nth(0).click()
    retry = page.get_by_role("button", name="Retry job")
    expect(retry).to_have_count(2)
    retry.first.click()
    expect(rows).to_have_count(2)
    page.mouse.down(click_count=2)  # the next job's button has moved under the pointer
    page.mouse.up(click_count=2)

    click(page, "Delete all failed jobs")
    expect(page.get_by_role("dialog")).to_contain_text("Delete 2 failed jobs?")
    fail(b"five", b"six", b"seven")
    click(page, "Delete the jobs")
    expect(rows).to_contain_text(["five", "six", "seven"])
    click(page, "Ready (1)")
    expect(jobs_of(page, "Ready")).to_contain_text(["one"])
    page.go_back()
    expect(failed).to_have_text("3 jobs failed")

    channel.delete_queue("jobs")
    page.goto(f"{url}/#/jobs")
    page.get_by_role("row", name="not declared").get_by_role("link", name="3").click()
    expect(rows).to_have_count(3)


def test_a_job_shows_its_progress_and_result_and_schedules_are_listed(open_page, url, broker):
    worker, steps = Worker(broker), SimpleQueue()
    worker.handler("nightly", schedule="0 3 * * *", timezone="UTC")(print)

    @worker.handler("jobs", keep=600)
    def convert(_):
        while step := steps.get():
            progress({"pages": step})
        return "done.pdf"

    with worker, JobClient(broker) as client:
        try:
            client.send("jobs", "a.doc")
            page = open_page(f"{url}/#/jobs")
            expect(page.get_by_role("table", name="Schedules")).to_contain_text("0 3 * * * UTC")
            page.get_by_role("row", name="jobs").get_by_role("link", name="1").click()
            jobs_of(page, "Running").click()
            steps.put(3)
            expect(page.locator(".jobs .message")).to_contain_text('{"pages":3}')
        finally:
            steps.put(None)
        click(page, "Done (1)")
        jobs_of(page, "Done").click()
        expect(page.locator(".jobs .message")).to_contain_text("Resulttext · 8 BCopydone.pdf")
        page.goto(f"{url}/#/queues/%2F/nightly")
        expect(page.locator(".schedule")).to_contain_text("next run at")
        jobs_of(page, "Delayed").click()
        expect(page.locator(".jobs .message")).to_contain_text("Due")
        expect(page.get_by_role("button", name="Cancel job")).to_be_hidden()
