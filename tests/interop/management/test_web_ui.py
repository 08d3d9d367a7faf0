"""The web UI, pointed at a real RabbitMQ."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pika
import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

    from .conftest import ManagedServer

expect: Any = pytest.importorskip("playwright.sync_api").expect


def check_connection_views(page: Any, real: ManagedServer) -> None:
    parameters = pika.URLParameters(real.server.url)
    parameters.client_properties = {"connection_name": "billing"}
    with pika.BlockingConnection(parameters) as connection:
        connection.channel().basic_consume("jobs", lambda *_: None)
        page.get_by_role("navigation").get_by_role("link", name="Channels").click()
        page.get_by_role("link", name="billing").click()
        expect(page.get_by_role("table", name="Consumers")).to_contain_text("jobs")


def test_web_ui_works_with_rabbitmq(
    open_page: Callable[..., Any],
    real: ManagedServer,
) -> None:
    real.api("PUT", "/queues/%2F/jobs", {"durable": True})
    real.api(
        "POST",
        "/exchanges/%2F/amq.default/publish",
        {"routing_key": "jobs", "payload": "hello", "payload_encoding": "string", "properties": {}},
    )
    command = [sys.executable, "-m", "minibroker", "page", "--url", real.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            page = open_page(process.stdout.readline().split()[1])
            expect(page.get_by_role("link", name="queue jobs, 1 message")).to_be_visible()
            page.get_by_role("link", name="queue jobs").click()
            page.get_by_role("button", name="Get the first messages").click()
            expect(page.get_by_text("hello")).to_be_visible()
            check_connection_views(page, real)
            page.get_by_role("navigation").get_by_role("link", name="Exchanges").click()
            page.get_by_role("link", name="(default exchange)").click()
            page.get_by_role("link", name="Message history").click()
            expect(page.get_by_text("This broker has no message history.")).to_be_visible()
        finally:
            process.terminate()
    real.api("DELETE", "/queues/%2F/jobs")
