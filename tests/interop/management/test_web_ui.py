"""The web UI, pointed at a real RabbitMQ."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pika
import pytest

from minibroker import Broker
from minibroker.management.definitions import export_definitions, import_definitions

from ...management.api_client import ApiClient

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


def open_view(page: Any, title: str) -> None:
    page.get_by_role("navigation").get_by_role("link", name=title).click()
    expect(page.get_by_role("heading", name=title, level=1)).to_be_visible()


def submit(page: Any, **fields: str) -> None:
    for label, value in fields.items():
        page.get_by_role("dialog").get_by_label(label, exact=True).fill(value)
    page.locator("dialog [type=submit]").click()


def finish(page: Any, **fields: str) -> None:
    submit(page, **fields)
    expect(page.get_by_role("dialog")).to_have_count(0)


def check_publish_and_purge(page: Any, real: ManagedServer) -> None:
    def bodies() -> list[str]:
        request = {"count": 9, "ackmode": "ack_requeue_true", "encoding": "auto"}
        return [it["payload"] for it in real.api("POST", "/queues/%2F/jobs/get", request).json]

    page.get_by_role("button", name="Publish").click()
    finish(page, Body="second")
    assert bodies() == ["hello", "second"]
    page.get_by_role("button", name="Purge").click()
    finish(page)
    assert bodies() == []


def check_policy(page: Any, real: ManagedServer) -> None:
    open_view(page, "Policies")
    page.get_by_role("button", name="Add a policy").click()
    submit(page, Name="cap", Pattern="^jo", Definition="max-length = 2")
    expect(page.locator("dialog .callout")).to_contain_text(["cannot preview", "jobs"])
    assert real.api("GET", "/policies/%2F/cap").status == 404
    finish(page)
    assert real.api.get("/policies/%2F/cap")["definition"] == {"max-length": 2}
    page.get_by_role("row", name="cap").get_by_role("button", name="Delete").click()
    finish(page)
    assert real.api("GET", "/policies/%2F/cap").status == 404


def check_user(page: Any, real: ManagedServer) -> None:
    open_view(page, "Users")
    page.get_by_role("button", name="Add a user").click()
    finish(page, Name="bea", Password="old", Tags="management")
    page.get_by_role("row", name="bea").get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Tags")).to_have_value("management")
    real.api("PUT", "/users/bea", {"password": "new", "tags": "management"})
    finish(page, Tags="monitoring")
    assert ApiClient(real.url, "bea", "new").get("/whoami")["tags"] == ["monitoring"]


def check_definitions(page: Any, real: ManagedServer) -> None:
    """Move the user of `check_user` to MiniBroker, and a user of MiniBroker to RabbitMQ."""
    open_view(page, "Definitions")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    with Broker() as broker:
        import_definitions(broker, json.loads(download.value.path().read_text()))
        assert broker.users.verify("bea", b"new")
        assert "jobs" in broker.vhosts["/"].queues
    with Broker() as broker:
        broker.add_user("bea", "management", password="ours")
        content = json.dumps(export_definitions(broker)).encode()
    page.set_input_files("#file", {"name": "a.json", "mimeType": "text/plain", "buffer": content})
    expect(page.get_by_role("dialog")).to_contain_text("RabbitMQ cannot preview an import")
    finish(page)
    assert ApiClient(real.url, "bea", "ours").get("/whoami")["tags"] == ["management"]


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
            check_publish_and_purge(page, real)
            check_connection_views(page, real)
            page.get_by_role("navigation").get_by_role("link", name="Exchanges").click()
            page.get_by_role("link", name="(default exchange)").click()
            page.get_by_role("link", name="Message history").click()
            expect(page.get_by_text("This broker has no message history.")).to_be_visible()
            check_policy(page, real)
            check_user(page, real)
            check_definitions(page, real)
        finally:
            process.terminate()
            for path in ("/queues/%2F/jobs", "/policies/%2F/cap", "/users/bea"):
                real.api("DELETE", path)
