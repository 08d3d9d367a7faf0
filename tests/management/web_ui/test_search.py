"""Searching works alike in the message history and in a queue."""

from datetime import timedelta

import pytest

from minibroker import Broker
from minibroker.common.unix_time import utc_datetime

expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def broker(clock):
    with Broker(history=100, clock=clock) as broker:
        broker.connect().channel().declare_queue("jobs", durable=True)
        yield broker


@pytest.fixture(params=["#/queues/%2F/jobs", "#/messages"], ids=["queue", "history"])
def page(request, open_page, url):
    return open_page(f"{url}/{request.param}", timezone_id="Asia/Tokyo")


def test_displayed_json_words_and_exclusions_find_a_message(page, publish):
    publish("jobs", rb'{"to":["Zo\u00eb",-2],"state":"card declined"}')
    page.get_by_role("button", name="Open message").click()
    line = page.get_by_role("region", name="Body").inner_text().splitlines()[1]
    publish("jobs", b"declined card of Bob")
    searches = {line: "Zoë", "card -zoë": "Bob", '"card declined"': "Zoë", "bob card": "Bob"}
    for query, name in searches.items():
        page.get_by_label("Search messages").fill(query)
        expect(page.locator(".message-item")).to_have_count(1)
        expect(page.locator(".message-item")).to_contain_text(name)


def test_the_time_range_is_local_and_survives_a_reload(page, publish, broker, clock):
    for body in b"early", b"middle", b"late":
        clock.advance(61.1)
        publish("jobs", body)
    middle = utc_datetime(broker.vhosts["/"].now() / 1000 - 61.1) + timedelta(hours=9)
    page.get_by_role("button", name="Filters").click()
    for label in "Published from", "Published until":
        page.get_by_label(label).fill(f"{middle:%Y-%m-%dT%H:%M:%S}")
    page.wait_for_function("() => location.hash.includes('until')")
    page.reload()
    expect(page.locator(".message-item")).to_contain_text("middle")
