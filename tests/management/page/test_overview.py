"""The web UI's overview, and behaviour common to all of its views."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker

expect: Any = pytest.importorskip("playwright.sync_api").expect


def box(page: Any, name: str) -> Any:
    """A box of the picture, by what a screen reader says."""
    return page.get_by_role("link", name=name)


def test_the_diagram_shows_exchanges_bindings_queues_and_consumers(
    opened: Callable[..., Any], url: str, channel: Any
) -> None:
    channel.declare_exchange("orders", "topic")
    channel.declare_queue("invoices")
    channel.bind_queue("invoices", "orders", "order.paid")
    channel.consume("invoices")
    channel.declare_queue("forgotten")
    page = opened(url)
    expect(box(page, "exchange orders, topic")).to_be_visible()
    expect(box(page, "queue invoices, 0 messages")).to_be_visible()
    expect(page.locator(".map text").get_by_text("order.paid", exact=True)).to_be_visible()
    expect(page.get_by_text("1 consumer")).to_be_visible()
    expect(box(page, "queue forgotten, 0 messages, no consumer")).to_be_visible()
    expect(page.locator(".map .unused")).to_have_count(1)


def test_the_diagram_updates_live_with_a_stable_layout(
    opened: Callable[..., Any], url: str, channel: Any, publish: Callable[..., None]
) -> None:
    channel.declare_queue("jobs")
    page = opened(url)
    before = box(page, "queue jobs").bounding_box()
    for number in range(3):
        publish("jobs", b"%d" % number)
    expect(box(page, "queue jobs, 3 messages")).to_be_visible()
    assert box(page, "queue jobs").bounding_box()["x"] == before["x"]
    expect(page.get_by_text("jobs is growing and has no consumer: 3 messages.")).to_be_visible()


def test_unroutable_messages_show_a_warning(
    opened: Callable[..., Any], url: str, channel: Any, publish: Callable[..., None]
) -> None:
    channel.declare_exchange("orders", "direct")
    publish("nowhere", b"x", "orders")
    expect(opened(url).get_by_text("1 message was unroutable and dropped")).to_be_visible()


def test_hundreds_of_queues_are_grouped_by_prefix_and_can_be_filtered(
    opened: Callable[..., Any], url: str, channel: Any
) -> None:
    for number in range(150):
        channel.declare_queue(f"{'orders' if number % 2 else 'mails'}.{number:03}")
    page = opened(url)
    box(page, "queues orders.…, 75 queues").click()
    expect(page.get_by_label("Filter exchanges and queues")).to_have_value("orders.")
    expect(box(page, "mails")).to_have_count(0)
    page.get_by_label("Filter exchanges and queues").fill("orders.007")
    expect(box(page, "queue orders.007")).to_be_visible()


def test_ten_thousand_queues_leave_it_usable(
    opened: Callable[..., Any], url: str, channel: Any
) -> None:
    for number in range(10_000):
        channel.declare_queue(f"{number % 20}.{number}")
    page = opened(url)
    expect(box(page, "queues 7.…, 500 queues")).to_be_visible()
    page.get_by_label("Filter exchanges and queues").fill("7.9907")
    expect(box(page, "queue 7.9907")).to_be_visible()
    page.goto(f"{url}/#/queues")
    expect(page.get_by_text("Page 1 of 100")).to_be_visible()


CONTRAST = """() => {
  const light = (text) => {
    const [r, g, b] = text.match(/[\\d.]+/g).map((each) => {
      const part = each / 255;
      return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const ground = (node) => {
    for (; node; node = node.parentElement) {
      const found = getComputedStyle(node).backgroundColor;
      if (found !== "rgba(0, 0, 0, 0)") return found;
    }
    return "rgb(255, 255, 255)";
  };
  const weak = [];
  for (const node of document.querySelectorAll("body *")) {
    const own = [...node.childNodes].some((each) => each.nodeType === 3 && each.data.trim());
    if (!own || node.tagName === "title" || !node.getClientRects().length) continue;
    const style = getComputedStyle(node);
    const text = light(node instanceof SVGElement ? style.fill : style.color);
    const below = light(ground(node));
    const ratio = (Math.max(text, below) + 0.05) / (Math.min(text, below) + 0.05);
    if (ratio < 4.5) weak.push(`${node.textContent.slice(0, 30)}: ${ratio.toFixed(2)}`);
  }
  return weak;
}"""


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_all_text_has_sufficient_contrast(
    opened: Callable[..., Any], url: str, channel: Any, publish: Callable[..., None], scheme: str
) -> None:
    channel.declare_queue("jobs")
    publish("jobs", b"x")
    page = opened(url, color_scheme=scheme)
    expect(box(page, "queue jobs, 1 message, no consumer")).to_be_visible()
    assert page.evaluate(CONTRAST) == []
    page.goto(f"{url}/#/queues/%2F/jobs")
    page.get_by_role("button", name="Open").click()
    expect(page.locator(".message")).to_be_visible()
    assert page.evaluate(CONTRAST) == []


def test_names_are_never_markup(opened: Callable[..., Any], url: str, channel: Any) -> None:
    name = "<img src=x onerror=alert(1)>"
    channel.declare_exchange(name, "fanout")
    channel.declare_queue(name)
    channel.bind_queue(name, name, name)
    page = opened(url)
    expect(box(page, f"queue {name}")).to_be_visible()
    assert page.locator("img").count() == 0
    box(page, f"queue {name}").click()
    expect(page.get_by_role("heading", name=name)).to_be_visible()
    assert page.locator("img").count() == 0


def test_an_unreachable_broker_is_reported_and_the_ui_reconnects(
    opened: Callable[..., Any], broker: Broker
) -> None:
    with broker.listen(management=0) as server:
        url = server.management_url
        page = opened(url)
        expect(page.get_by_text("live", exact=True)).to_be_visible()
    expect(page.get_by_text("Cannot reach the broker")).to_be_visible()
    port = int(url.rpartition(":")[2])
    with broker.listen(management=port):
        expect(page.get_by_text("live", exact=True)).to_be_visible()


def test_a_narrow_screen_needs_no_horizontal_scrolling(
    opened: Callable[..., Any], url: str, channel: Any
) -> None:
    channel.declare_queue("a" * 200)
    page = opened(url, viewport={"width": 400, "height": 800})
    for where in ("#/", "#/queues", "#/users", "#/try", f"#/queues/%2F/{'a' * 200}"):
        page.goto(f"{url}/{where}")
        expect(page.get_by_text("live", exact=True)).to_be_visible()
        expect(page.locator("main h1")).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth") <= 400, where


def test_the_ui_is_small_and_loads_nothing_from_other_origins(chromium: Any, url: str) -> None:
    page = chromium.new_page()
    sizes: dict[str, int] = {}
    page.on(
        "response",
        lambda found: (
            sizes.update({found.url: found.request.sizes()["responseBodySize"]})
            if "/live" not in found.url
            else None
        ),
    )
    page.goto(url)
    expect(page.get_by_text("live", exact=True)).to_be_visible()
    assert all(each.startswith(url) for each in sizes)
    assert sum(sizes.values()) < 150 * 1024
    page.close()
