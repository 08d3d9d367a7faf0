"""The web UI's queue view: displaying messages and acting on them."""

from __future__ import annotations

import gzip
import pickle
import zlib
from typing import TYPE_CHECKING, Any

import lz4.frame
import msgpack
import pytest

from minibroker import Broker, Properties

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

expect: Any = pytest.importorskip("playwright.sync_api").expect
PIXEL = (
    b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\1\0\0\0\1\x08\6\0\0\0\x1f\x15\xc4\x89"
    b"\0\0\0\rIDATx\xdac\xfc\xcf\xc0P\x0f\0\4\x85\1\x80\x84\xa9\x8c!\0\0\0\0IEND\xaeB`\x82"
)
BIG = 1541815603606036481


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Yield a broker without a history, so that a queue's view always lists its ready messages."""
    with Broker() as broker:
        yield broker


@pytest.fixture
def queue(open_page: Callable[..., Any], url: str, channel: Any) -> Any:
    """Open the web UI at the empty queue `jobs`."""
    channel.declare_queue("jobs")
    return open_page(f"{url}/#/queues/%2F/jobs")


def choose(page: Any, number: int) -> None:
    page.get_by_role("checkbox", name="Select message").nth(number).check()


def expect_bodies(page: Any, publish: Callable[..., None], cases: list[Any]) -> None:
    """Publish each (body, properties, text), and check that the open message contains the text."""
    for body, properties, _ in cases:
        publish("jobs", body, **properties)
    toggles = page.get_by_role("button", name="Open message")
    expect(toggles).to_have_count(len(cases))
    for index, (*_, text) in enumerate(cases):
        toggles.nth(index).click()
        expect(page.locator(".message").nth(index)).to_contain_text(text)


def test_a_body_is_rendered_by_its_content_type(queue: Any, publish: Callable[..., None]) -> None:
    cases = [
        (b'{"order":{"total":7}}', {"content_type": "application/json"}, '"total": 7'),
        (b"a text <b>as it is</b>", {}, "a text <b>as it is</b>"),
        (msgpack.packb({"size": 2}), {"content_type": "application/x-msgpack"}, '"size": 2'),
        (pickle.dumps(object), {"content_type": "application/x-python-serialize"}, "not decoded"),
        (b"\xff\xfe\0A", {}, "ff fe 00 41"),
        (b"{broken", {"content_type": "application/json"}, "JSON"),
    ]
    expect_bodies(queue, publish, cases)


def test_compressed_bodies_are_decoded(queue: Any, publish: Callable[..., None]) -> None:
    text = b"compressed " * 10
    cases = [
        # Kombu labels zlib data as gzip.
        (zlib.compress(text), {"headers": {"compression": "application/x-gzip"}}, text.decode()),
        (gzip.compress(text), {"headers": {"compression": "application/x-gzip"}}, text.decode()),
        (zlib.compress(text), {"content_encoding": "deflate"}, text.decode()),
        (lz4.frame.compress(text), {"headers": {"compression": "application/x-lz4"}}, "with lz4"),
        (b"no gzip", {"headers": {"compression": "application/x-gzip"}}, "decompress"),
    ]
    expect_bodies(queue, publish, cases)


def test_malformed_headers_are_shown_as_text(queue: Any, publish: Callable[..., None]) -> None:
    odd = {"toString": 1}
    death = {"queue": "q", "reason": "constructor", "count": odd, "routing-keys": [odd]}
    cases = [
        (b"body", {"headers": {"compression": odd}}, 'compression{"toString":1}'),
        (b"body", {"headers": {"x-death": [None, odd]}}, '[null,{"toString":1}]'),
        (b"body", {"headers": {"x-death": [death]}}, "constructor in q"),
        (b"body", {"headers": {"__proto__": {"$l": "<b>"}}}, '__proto__{"$l":"<b>"}'),
    ]
    expect_bodies(queue, publish, cases)


def test_numbers_are_shown_without_rounding(queue: Any, publish: Callable[..., None]) -> None:
    cases = [
        (b'{"id":%d,"price":1.10}' % BIG, {}, f'"id": {BIG}, "price": 1.10'),
        (msgpack.packb({"id": BIG}), {"content_type": "application/x-msgpack"}, f'"id": {BIG}'),
        (b"", {"headers": {"id": BIG, "ids": [-BIG]}}, f"id{BIG} int64ids[-{BIG}]"),
    ]
    expect_bodies(queue, publish, cases)


def test_an_image_body_is_displayed(queue: Any, publish: Callable[..., None]) -> None:
    publish("jobs", PIXEL, content_type="image/png")
    queue.get_by_role("button", name="Open message").click()
    expect(queue.get_by_alt_text("Image, ")).to_be_visible()


def test_viewing_messages_neither_removes_nor_redelivers_them(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    for number in range(3):
        publish("jobs", b"%d" % number)
    expect(queue.get_by_role("button", name="Open message")).to_have_count(3)
    got = channel.get("jobs", no_ack=True)
    assert (got.entry.message.body, got.entry.redelivered) == (b"0", False)
    expect(queue.get_by_role("button", name="Open message")).to_have_count(2)


def test_a_dead_lettered_message_shows_its_history_and_can_be_requeued(
    open_page: Callable[..., Any], url: str, channel: Any, publish: Callable[..., None]
) -> None:
    channel.declare_queue("dead")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("jobs", arguments=arguments)
    channel.declare_queue("later", arguments=arguments | {"x-dead-letter-routing-key": "jobs"})
    channel.publish("", "later", b"poison", Properties(expiration="0"))
    channel.reject(channel.get("jobs").entry.tag, requeue=False)
    publish("dead", b"stray")
    page = open_page(f"{url}/#/queues/%2F/dead")
    page.get_by_role("button", name="Open message").first.click()
    expect(page.locator(".deaths")).to_contain_text("Rejected by a consumer of jobs")
    page.get_by_role("button", name="Requeue").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("cell")).to_have_text(["jobs", "1"])
    expect(dialog).to_contain_text("1 message will stay: the message was never dead-lettered")
    dialog.get_by_role("button", name="Requeue").click()
    expect(page.get_by_text("1 message requeued: 1 to jobs.")).to_be_visible()
    assert channel.get("jobs").entry.message.body == b"poison"


def test_selected_messages_are_moved_and_deleted_after_one_confirmation(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    channel.declare_queue("other")
    for number in range(4):
        publish("jobs", b"%d" % number)
    choose(queue, 1)
    queue.get_by_role("button", name="Move").click()
    dialog = queue.get_by_role("dialog", name="Move 1 message from jobs")
    dialog.get_by_label("Target queue").fill("other")
    dialog.get_by_role("button", name="Move").click()
    expect(queue.get_by_text("1 message moved.")).to_be_visible()
    assert channel.get("other", no_ack=True).entry.message.body == b"1"
    expect(queue.get_by_role("button", name="Open message")).to_have_count(3)
    choose(queue, 0)
    choose(queue, 1)
    queue.get_by_role("button", name="Delete …", exact=True).click()
    queue.get_by_role("dialog", name="Delete 2 messages from jobs?").get_by_role(
        "button", name="Delete"
    ).click()
    expect(queue.get_by_role("button", name="Open message")).to_have_count(1)
    assert channel.get("jobs", no_ack=True).entry.message.body == b"3"


def test_the_purge_confirmation_states_the_current_message_count(
    queue: Any, publish: Callable[..., None], broker: Broker
) -> None:
    publish("jobs", b"x")
    expect(queue.get_by_role("button", name="Open message")).to_have_count(1)
    for _ in range(4):  # the web UI does not show these yet
        publish("jobs", b"x")
    queue.get_by_role("button", name="Purge").click()
    dialog = queue.get_by_role("dialog", name="Delete all 5 messages from jobs?")
    dialog.get_by_role("button", name="Cancel").click()
    assert broker.vhosts["/"].queues["jobs"].message_count == 5
    queue.get_by_role("button", name="Purge").click()
    dialog.get_by_role("button", name="Delete").click()
    expect(queue.get_by_text("No messages.")).to_be_visible()


def test_the_purge_confirmation_excludes_unacked_messages(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    for _ in range(3):
        publish("jobs", b"x")
    channel.get("jobs")
    queue.get_by_role("button", name="Purge").click()
    expect(queue.get_by_role("dialog", name="Delete all 2 messages from jobs?")).to_be_visible()


def test_the_publish_form_sends_exact_values(queue: Any, channel: Any) -> None:
    queue.get_by_role("button", name="Publish").click()
    dialog = queue.get_by_role("dialog")
    dialog.get_by_label("Body").fill('{"a": 1}')
    dialog.get_by_label("Content type").fill("application/json")
    dialog.get_by_label("Headers").fill(f"tries = 3\nfrom: me\nid = {BIG}")
    dialog.get_by_label("Properties").fill(f"correlation_id = {BIG}")
    dialog.get_by_role("button", name="Publish").click()
    expect(queue.get_by_text("Published.")).to_be_visible()
    found = channel.get("jobs").entry.message
    assert (found.body, found.properties.correlation_id) == (b'{"a": 1}', str(BIG))
    assert found.properties.headers == {"tries": 3, "from": "me", "id": BIG}


def test_a_search_continues_through_a_long_queue(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    for number in range(300):
        publish("jobs", b"needle %d" % number if number in {0, 299} else b"hay")
    held = []

    def search_in_two_requests(route: Any) -> None:
        """End the first request after one match, as the broker's time limit would."""
        fields = route.request.post_data_json
        if "query" in fields and fields["after"] is None:
            route.continue_(post_data=fields | {"count": 1})
        elif "query" in fields and not held:
            held.append(route)
        else:
            route.continue_()

    queue.route("**/peek", search_in_two_requests)
    queue.get_by_label("Search messages").fill("NEEDLE")
    queue.get_by_role("button", name="Stop").click()
    expect(queue.get_by_text("of 300 messages, then stopped.")).to_be_visible()
    held.append(None)  # in case the second request was cancelled before it was intercepted
    queue.get_by_role("button", name="Continue").click()
    expect(queue.get_by_role("list", name="Waiting messages")).to_contain_text("needle 299")
    expect(queue.get_by_role("button", name="Open message")).to_have_count(2)
    # Without a selection, a purge would also delete the messages that the search hides.
    expect(queue.get_by_role("button", name="Purge")).to_be_disabled()
    queue.get_by_role("button", name="Select this page").click()
    queue.get_by_role("button", name="Delete …", exact=True).click()
    queue.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(queue.get_by_text("No waiting messages match.")).to_be_visible()
    assert channel.declare_queue("jobs").message_count == 298


def test_an_open_message_stays_when_it_is_consumed(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    publish("jobs", b"being read")
    queue.get_by_role("button", name="Open message").click()
    expect(queue.locator(".message")).to_contain_text("being read")
    channel.get("jobs", no_ack=True)
    expect(queue.get_by_text("The queue has changed")).to_be_visible()
    expect(queue.locator(".message")).to_contain_text("being read")


def test_deleting_a_selection_that_was_consumed_meanwhile_deletes_nothing_else(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    publish("jobs", b"selected")
    publish("jobs", b"other")
    choose(queue, 0)
    queue.get_by_role("button", name="Delete …", exact=True).click()
    dialog = queue.get_by_role("dialog", name="Delete 1 message from jobs?")
    expect(dialog).to_be_visible()
    channel.get("jobs", no_ack=True)
    expect(queue.locator(".message-item")).to_contain_text(["other"])
    expect(queue.locator(".message-item")).to_have_count(1)
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog).to_have_count(0)
    assert channel.declare_queue("jobs").message_count == 1
