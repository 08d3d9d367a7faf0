"""The first screen of a queue's view: its consumers, bindings and failed jobs."""

from __future__ import annotations

import pytest

expect = pytest.importorskip("playwright.sync_api").expect

from .test_layout import CHECKS  # noqa: E402 -- requires Playwright

FAILURE = {"x-original-queue": "jobs", "x-attempts": 3, "x-exception-type": "OSError"}


@pytest.fixture
def busy_queue(url, channel, publish):
    """Return the URL of a queue with many messages, consumers, bindings and failed jobs."""
    for name in ("jobs", "jobs.dead"):
        channel.declare_queue(name, durable=True)
    channel.qos(prefetch_count=1)
    for number in range(40):
        channel.bind_queue("jobs", "amq.topic", f"photo.{number}.uploaded")
        channel.consume("jobs")
        publish("jobs.dead", b"photo", message_id=f"job-{number}", headers=FAILURE)
    for _ in range(100):
        publish("jobs", b"photo")
    return f"{url}/#/queues/%2F/jobs"


def rows_of(page, name):
    if name.endswith("jobs"):
        return page.get_by_role("list", name=name).locator(".message-item")
    return page.get_by_role("table", name=name).locator("tbody tr")


@pytest.mark.parametrize(("width", "height"), [(1280, 720), (1440, 900)])
def test_failed_jobs_consumers_and_bindings_are_on_the_first_screen(
    open_page, busy_queue, width, height
):
    page = open_page(busy_queue, viewport={"width": width, "height": height})
    expect(page.locator(".message-item")).to_have_count(10 + 25)
    for name in ("Failed jobs", "Consumers", "Bindings"):
        expect(page.get_by_role("heading", name=f"{name} (40)")).to_be_in_viewport()
        expect(rows_of(page, name).nth(1)).to_be_in_viewport(ratio=0.9)


def test_the_last_rows_of_a_long_table_are_reached_by_keyboard(open_page, busy_queue):
    page = open_page(busy_queue)
    for name in ("Consumers", "Bindings"):
        last = rows_of(page, name).nth(39)
        expect(last).not_to_be_in_viewport()
        last.get_by_role("link").focus()
        expect(last).to_be_in_viewport()


def test_a_busy_queue_fits_narrow_windows(open_page, busy_queue):
    page = open_page(busy_queue)
    expect(rows_of(page, "Failed jobs")).to_have_count(10)
    for width in (1000, 800, 700, 390):
        page.set_viewport_size({"width": width, "height": 800})
        assert page.evaluate(CHECKS) == []


def test_the_messages_of_an_ordinary_queue_are_on_the_first_screen(
    open_page, url, channel, publish
):
    channel.declare_queue("mail")
    publish("mail", b"hello")
    page = open_page(f"{url}/#/queues/%2F/mail", viewport={"width": 1280, "height": 720})
    for text in ("No consumers.", "No bindings.", "hello"):
        expect(page.get_by_text(text)).to_be_in_viewport()
