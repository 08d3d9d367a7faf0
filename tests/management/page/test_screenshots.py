"""The views in the manual's screenshots.

MINIBROKER_PICTURES=1 overwrites the files in docs/images with screenshots of a small, idle broker.
The committed overview shows ten minutes of traffic instead, which fills the charts.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker

expect: Any = pytest.importorskip("playwright.sync_api").expect
PICTURES = Path(__file__).parents[3] / "docs" / "images"
VIEWS = {
    "page-overview": ("#/", "queue mails, 0 messages"),
    "page-message": ("#/queues/%2F/dead", "Rejected by a consumer of"),
    "page-try": ("#/try?vhost=%2F&exchange=orders", "would be routed to"),
}


@pytest.fixture
def shop(broker: Broker) -> None:
    """Orders that are paid, shipped and audited."""
    channel = broker.connect().channel()
    channel.declare_exchange("orders", "topic")
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    for name, key in {
        "invoices": "*.paid",
        "shipping": "*.paid",
        "audit": "#",
        "mails": "#",
    }.items():
        channel.declare_queue(name, arguments=dead)
        channel.bind_queue(name, "orders", key)
    channel.declare_queue("dead")
    for number in range(1, 8):
        properties = Properties(content_type="application/json", message_id=f"order-{number}")
        key = "eu.paid" if number % 2 else "eu.new"
        channel.publish(
            "orders", key, b'{"order": %d, "lines": [{"sku": "tea"}]}' % number, properties
        )
    for name in ("mails", "invoices", "shipping"):
        channel.consume(name, no_ack=True)
    channel.reject(channel.get("audit").entry.tag, requeue=False)


@pytest.mark.parametrize("name", VIEWS)
def test_the_views_in_the_screenshots_render(
    opened: Callable[..., Any], url: str, shop: None, name: str, tmp_path: Path
) -> None:
    where, seen = VIEWS[name]
    page = opened(f"{url}/{where}", viewport={"width": 1000, "height": 620})
    if name == "page-message":
        page.get_by_role("button", name="Open").click()
    if name == "page-try":
        page.get_by_label("Routing key").fill("eu.new")
        page.get_by_role("button", name="Show routing").click()
    if name == "page-overview":
        expect(page.get_by_role("link", name=seen)).to_be_visible()
    else:
        expect(page.get_by_text(seen).first).to_be_visible()
    is_wanted = os.environ.get("MINIBROKER_PICTURES") == "1"
    page.screenshot(path=(PICTURES if is_wanted else tmp_path) / f"{name}.png")
    assert (PICTURES / f"{name}.png").exists()
