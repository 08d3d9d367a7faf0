"""Every view fits a phone, breaks no words, and has enough contrast in both colour schemes."""

from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("playwright.sync_api")

from .screenshots import SIZES, show, views
from .shop import running_shop

CHECKS = Path(__file__).with_name("layout_checks.js").read_text(encoding="utf-8")


def problems_of(page, url, fragments):
    found = []
    for fragment in fragments:
        show(page, url, fragment)
        for size, scheme in (("desktop", "light"), ("phone", "dark")):
            page.set_viewport_size(SIZES[size])
            page.emulate_media(color_scheme=scheme)
            found += [f"{fragment} ({size}, {scheme}): {it}" for it in page.evaluate(CHECKS)]
    return found


def test_every_view_is_legible_under_a_realistic_load(open_page):
    with running_shop(minutes=2) as url:
        page, fragments = open_page(f"{url}/#/"), views(url).values()
        assert problems_of(page, url, fragments) == []
        links = page.locator("nav a").evaluate_all("all => all.map((it) => it.hash)")
        assert set(links) <= {it.partition("?")[0] for it in fragments}


def test_the_checks_report_each_kind_of_problem(open_page):
    page = open_page("about:blank", viewport=SIZES["phone"])
    page.set_content(
        '<!doctype html><body style="background: white; margin: 0">'
        '<p style="width: 500px; color: #aaa">faint</p>'
        '<p style="width: 20px; overflow-wrap: anywhere">narrow</p>'
    )
    assert page.evaluate(CHECKS) == [
        "the page is 500 px wide",
        '"faint" has a contrast of 2.3',
        '"narrow" is broken across lines',
    ]


def test_long_names_do_not_widen_the_page(open_page, url, channel, publish):
    # The font decides where the name wraps, so no part of it may count as a word.
    name = f"customer_notifications.{'0123456789abcdef' * 12}.not_delivered"
    channel.declare_exchange(name)
    channel.declare_queue(name, arguments={"x-dead-letter-exchange": name})
    channel.bind_queue(name, name, name)
    publish(name, name.encode(), name, correlation_id=name, headers={name: name})
    fragments = ["#/", "#/queues", "#/exchanges", f"#/try?exchange={name}&routing_key={name}"]
    fragments += [f"#/queues/%2F/{name}", f"#/exchanges/%2F/{name}"]
    assert problems_of(open_page(f"{url}/#/"), url, fragments) == []
