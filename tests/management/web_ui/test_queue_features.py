"""Feature badges and charts in the web UI's queue list and queue view."""

from __future__ import annotations

import pytest

from minibroker.management import rates

expect = pytest.importorskip("playwright.sync_api").expect


def test_badges_show_the_effective_settings_from_arguments_and_policies(
    open_page, url, broker, channel
):
    arguments = {
        "x-message-ttl": 90_000,
        "x-max-length": 5000,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "failed",
        "x-max-priority": 5,
    }
    channel.declare_queue("jobs", durable=True, arguments=arguments)
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    definition = {"message-ttl": 120_000, "max-length": 10, "dead-letter-exchange": "ignored"}
    broker.set_policy("limits", "^jobs$", definition)
    badges = ["classic", "TTL 90 s", "DLX → failed", "max 10", "priority 0–5", "policy limits"]  # noqa: RUF001 -- a range
    page = open_page(f"{url}/#/queues", viewport={"width": 1440, "height": 900})
    expect(page.locator("tbody .badge:visible")).to_have_text([*badges[1:], "stream"])
    page.set_viewport_size({"width": 390, "height": 900})
    expect(page.locator("tbody .badge:visible")).to_have_text([*badges[1:], "stream"])
    page.get_by_role("link", name="jobs").click()
    expect(page.locator(".page-head .badge")).to_have_text(badges)
    link = page.get_by_role("link", name="Message history", exact=True)
    expect(link).to_have_attribute("href", "#/messages?vhost=%2F&queue=jobs")


def test_a_queue_has_charts_of_its_depth_and_rates(
    open_page, broker, channel, publish, monkeypatch
):
    now = [1_000_000]
    monkeypatch.setattr(rates, "now", lambda: now[0])
    channel.declare_queue("jobs")
    with broker.listen(management=0) as server:
        page = open_page(f"{server.management_url}/#/queues/%2F/jobs")
        depth, rate = page.get_by_label("Queued messages"), page.get_by_label("Messages per second")
        expect(depth.locator("dd")).to_have_text(["0", "0"])
        for _ in range(35):
            publish("jobs", b"x")
        channel.get("jobs")
        now[0] += 5000
        expect(depth.locator("dd")).to_have_text(["34", "1"])
        expect(depth.locator(".y-axis span")).to_have_text(["40", "20", "0"])
        expect(rate.locator("dd")).to_have_text(["7.0/s", "0.2/s", "0/s"])
        expect(rate.get_by_role("img", name="Peak of 7.0/s in the last minute")).to_be_visible()
        expect(rate.locator(".x-axis span")).to_have_text(["1 min ago", "30 s ago", "now"])
