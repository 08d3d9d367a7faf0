"""The web UI never sends a truncated or silently altered message to a real RabbitMQ."""

from __future__ import annotations

import subprocess
import sys

import pika
import pytest

expect = pytest.importorskip("playwright.sync_api").expect
BIG = 1541815603606036481


@pytest.fixture
def ui_url(real):
    command = [sys.executable, "-m", "minibroker", "page", "--url", real.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[1]
        finally:
            process.terminate()


@pytest.fixture
def channel(real):
    with pika.BlockingConnection(pika.URLParameters(real.server.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("resent", durable=True)
        yield channel
        channel.queue_delete("resent")


def test_a_message_is_resent_whole_or_not_at_all(open_page, ui_url, channel):
    whole = b"\xff\r\n".ljust(500_000, b"x")
    cases = [
        (b"x" * (2 << 20), {}, "only the beginning of its body"),
        (b"task", {"eta": None}, "null or binary value of “eta”"),
        (b"bytes", {"key": [b"\xff"]}, "null or binary value of “key”"),
        (whole, {"id": BIG}, "Edit and resend"),
    ]
    for body, headers, _ in cases:
        channel.basic_publish("", "resent", body, pika.BasicProperties(headers=headers))
    page = open_page(f"{ui_url}#/messages")
    expect(page.get_by_text("This broker has no message history.")).to_be_visible()
    page.goto(f"{ui_url}#/queues/%2F/resent")
    page.get_by_role("button", name="Get the first messages").click()
    for index, (*_, text) in enumerate(cases):
        page.get_by_role("button", name="Open message").nth(index).click()
        expect(page.locator(".message").nth(index)).to_contain_text(text)
    channel.queue_purge("resent")
    page.get_by_role("button", name="Edit and resend").click()
    expect(page.get_by_role("dialog")).to_contain_text("does not preserve header types")
    page.get_by_role("dialog").get_by_role("button", name="Resend").click()
    expect(page.get_by_text("Published.")).to_be_visible()
    _, properties, body = channel.basic_get("resent", auto_ack=True)
    assert (body, properties.headers) == (whole, {"id": BIG})
