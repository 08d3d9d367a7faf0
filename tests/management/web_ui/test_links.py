"""Bridge links and dropped messages in the web UI."""

import re

import pytest

from minibroker.model.method_table import call
from minibroker.wire.amqp.spec import BridgeNotes, BridgeStatus

expect = pytest.importorskip("playwright.sync_api").expect


def test_the_overview_shows_links_and_drops(open_page, url, broker):
    channel = broker.connect().channel()
    channel.declare_queue("spool", durable=True, arguments={"x-max-length": 2})
    call(channel, BridgeNotes("spool"))
    for _ in range(9):
        channel.publish("", "spool", b"reading")
    call(channel, BridgeStatus("spool", "stalled", b"<b>up</b>", b"<i>no answer</i>"))
    page = open_page(f"{url}/#/")
    cells = page.get_by_role("table", name="Bridge links").locator("td")
    expect(cells).to_have_text(
        ["<b>up</b>", "stalled", "spool", "2", re.compile(r"\d s$"), "<i>no answer</i>"]
    )
    expect(page.get_by_text("Length limits have dropped 7 messages")).to_be_visible()
    cells.get_by_role("link").click()
    expect(page.locator("dt:text-is('Dropped by the length limit') + dd")).to_have_text("7")
