"""The web UI's routing test, login, administration, connection and test broker views."""

from __future__ import annotations

import json
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import pika
import pytest

from ...support.servers.serve import MiniBrokerServer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from minibroker import Broker

expect: Any = pytest.importorskip("playwright.sync_api").expect


@contextmanager
def connect(url: str, name: str) -> Iterator[None]:
    """Open a named connection, which the test may close on the broker's side."""
    parameters = pika.URLParameters(url)
    parameters.client_properties = {"connection_name": name}
    with suppress(pika.exceptions.AMQPConnectionError), pika.BlockingConnection(parameters):
        yield


def test_the_routing_test_shows_destinations_and_reasons(
    open_page: Callable[..., Any], url: str, channel: Any, broker: Broker
) -> None:
    channel.declare_exchange("orders", "topic")
    for name, key in (("paid", "order.paid"), ("all", "#")):
        channel.declare_queue(name)
        channel.bind_queue(name, "orders", key)
    page = open_page(f"{url}/#/try?vhost=%2F&exchange=orders")
    page.get_by_label("Routing key").fill("order.new")
    page.get_by_role("button", name="Show routing").click()
    expect(page.get_by_text("would be routed to all.")).to_be_visible()
    expect(page.locator("li.no")).to_contain_text("queue paid, bound with order.paid")
    assert broker.vhosts["/"].queues["all"].message_count == 0


def test_a_user_logs_in_and_out_with_a_password(
    open_page: Callable[..., Any], url: str, broker: Broker
) -> None:
    broker.add_user("ada", "administrator", password="pässword")
    broker.set_permissions("ada", "/")
    page = open_page(url)
    page.get_by_label("User").fill("ada")
    page.get_by_label("Password").fill("wrong")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("alert")).to_contain_text("Login failed")
    page.get_by_label("Password").fill("pässword")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_logging_out_while_a_redraw_is_scheduled_causes_no_script_error(
    open_page: Callable[..., Any], url: str, broker: Broker
) -> None:
    broker.add_user("ada", "administrator", password="secret")
    page = open_page(url)
    page.get_by_label("User").fill("ada")
    page.get_by_label("Password").fill("secret")
    page.get_by_role("button", name="Log in").click()
    # A resize schedules the redraw. Requests wait until it has run.
    page.get_by_role("button", name="Log out").evaluate("""(button) => {
        dispatchEvent(new Event("resize"));
        const redrawn = new Promise((resolve) => setTimeout(resolve));
        const send = fetch;
        window.fetch = (...request) => redrawn.then(() => send(...request));
        button.click();
    }""")
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_a_policy_is_added_changed_and_deleted(
    open_page: Callable[..., Any], url: str, broker: Broker
) -> None:
    page = open_page(f"{url}/#/policies")
    page.get_by_role("button", name="Add a policy").click()
    page.get_by_label("Name", exact=True).fill("short")
    page.get_by_label("Pattern").fill("^jobs")
    page.get_by_label("Definition").fill("message-ttl = 1000")
    page.get_by_role("button", name="Add", exact=True).click()
    page.get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Definition")).to_have_value("message-ttl = 1000")
    page.get_by_label("Priority").fill("5")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("cell", name="5", exact=True)).to_be_visible()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("No policies.")).to_be_visible()


def test_definitions_are_downloaded_and_uploaded(
    open_page: Callable[..., Any], url: str, broker: Broker, channel: Any, tmp_path: Path
) -> None:
    channel.declare_queue("kept", durable=True)
    page = open_page(f"{url}/#/definitions")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    found = json.loads(download.value.path().read_text())
    assert [each["name"] for each in found["queues"]] == ["kept"]
    found["queues"][0]["name"] = "new"
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps(found))
    page.get_by_label("Drop a file here").set_input_files(file)
    page.get_by_role("dialog").get_by_role("button", name="Import").click()
    expect(page.get_by_text("Imported definitions.json.")).to_be_visible()
    assert "new" in broker.vhosts["/"].queues


def test_a_connection_is_closed_from_its_detail_view(
    open_page: Callable[..., Any], url: str, broker: Broker
) -> None:
    connection = broker.connect()
    page = open_page(f"{url}/#/connections")
    page.locator("tbody a").first.click()
    page.get_by_role("button", name="Close connection").click()
    page.get_by_role("dialog").get_by_role("button", name="Close").click()
    expect(page.get_by_text("No connections.")).to_be_visible()
    assert connection.closed


def test_a_connection_is_found_by_its_name_and_closed_from_the_list(open_page, url, broker):
    with broker.listen() as server, connect(server.url, "Billing"), connect(server.url, "mail"):
        page = open_page(f"{url}/#/connections")
        page.get_by_role("searchbox").fill("bill")
        expect(page.locator("tbody a")).to_have_text(["Billing"])
        page.get_by_role("link", name="Billing").click()
        expect(page.get_by_role("heading", name="Billing")).to_be_visible()
        page.go_back()
        expect(page.get_by_role("searchbox")).to_have_value("bill")
        page.locator("tbody").get_by_role("button", name="Close").click()
        expect(page.get_by_role("dialog")).to_contain_text("Close connection Billing (127.0.0.1:")
        page.get_by_role("dialog").get_by_role("button", name="Close").click()
        expect(page.get_by_role("dialog")).to_be_hidden()
        expect(page.get_by_text("No connections match")).to_be_visible()
        page.get_by_role("link", name="Connections").click()
        expect(page.get_by_role("searchbox")).to_have_value("")
        expect(page.locator("tbody a")).to_have_text(["mail"])


def test_dots_in_a_url_never_address_another_binding(open_page, url, channel, broker):
    for queue, key in (("jobs", "."), ("jobs", ".."), ("..", "z")):
        channel.declare_queue(queue)
        channel.bind_queue(queue, "amq.direct", key)
    page = open_page(f"{url}/#/exchanges/%2F/amq.direct")
    for left in (2, 1, 1):
        page.get_by_role("button", name="Remove").last.click()
        page.get_by_role("dialog").get_by_role("button", name="Remove").click()
        expect(page.locator("tbody tr")).to_have_count(left)
    expect(page.get_by_role("alert")).to_contain_text("A browser cannot send the names")


def test_adding_a_user_does_not_replace_an_existing_one(open_page, url, broker):
    broker.add_user("guest", "administrator", password="guest")
    page = open_page(f"{url}/#/users")
    page.get_by_role("button", name="Add a user").click()
    page.get_by_label("Name").fill("guest")
    page.get_by_role("button", name="Add", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("This user already exists")
    assert broker.users.verify("guest", b"guest")


def test_the_channel_list_shows_unacked_messages_and_links_to_the_connection(
    open_page, url, channel, publish
):
    channel.declare_queue("jobs")
    channel.qos(prefetch_count=2)
    channel.consume("jobs")
    for _ in range(3):
        publish("jobs", b"")
    page = open_page(f"{url}/#/channels")
    expect(page.get_by_title("The prefetch limit is reached")).to_have_text("2")
    page.locator("tbody a").click()
    expect(page.get_by_role("table", name="Consumers")).to_contain_text("jobs")


def test_idle_built_in_exchanges_are_listed_on_request(open_page, url, publish):
    publish("key", b"", "amq.topic")
    page = open_page(f"{url}/#/exchanges")
    expect(page.get_by_role("link", name="amq.topic")).to_be_visible()
    expect(page.get_by_role("link", name="amq.direct")).to_be_hidden()
    page.get_by_label("idle built-in exchanges").check()
    expect(page.get_by_role("link", name="amq.direct")).to_be_visible()


def test_a_malformed_address_shows_a_view(open_page, url):
    page = open_page(f"{url}/#/constructor")
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    page.goto(f"{url}/#/exchanges/%2F/100%")
    expect(page.get_by_text("Exchange 100% does not exist")).to_be_visible()


@pytest.fixture
def server(third_party_server: None, tmp_path: Path) -> Iterator[MiniBrokerServer]:
    with MiniBrokerServer(tmp_path, "--test", "--management", "0") as server:
        yield server


def test_a_test_broker_has_a_clock_and_faults(
    open_page: Callable[..., Any], server: MiniBrokerServer
) -> None:
    page = open_page(f"{server.management_url}/#/test")
    expect(page.get_by_text("2026-01-01T00:00:00")).to_be_visible()
    page.get_by_role("button", name="+ 1h").click()
    expect(page.get_by_text("2026-01-01T01:00:00")).to_be_visible()

    pending = page.get_by_role("table", name="Pending faults").locator("tbody tr")
    page.get_by_role("button", name="Nack the next publish").dblclick()
    page.get_by_role("button", name="Lose the next ack").click()
    expect(pending).to_contain_text(["nack", "lose_ack"])
    expect(pending).to_have_count(2)
    pending.first.get_by_role("button", name="Cancel").click()
    expect(pending).to_have_count(1)
    expect(pending).to_contain_text("lose_ack")

    with connect(server.url, "billing"), connect(server.url, "mail"):
        connections = page.get_by_role("table", name="Connection faults")
        expect(connections.get_by_role("link")).to_have_text(["billing", "mail"])
        connections.get_by_role("row", name="billing").get_by_role("button", name="Abort").click()
        expect(connections.get_by_role("link")).to_have_text(["mail"])
