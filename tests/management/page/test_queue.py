"""The web UI's queue view: displaying messages and acting on them."""

from __future__ import annotations

import pickle
import zlib
from typing import TYPE_CHECKING, Any

import msgpack
import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker

expect: Any = pytest.importorskip("playwright.sync_api").expect
PIXEL = (
    b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\1\0\0\0\1\x08\6\0\0\0\x1f\x15\xc4\x89"
    b"\0\0\0\rIDATx\xdac\xfc\xcf\xc0P\x0f\0\4\x85\1\x80\x84\xa9\x8c!\0\0\0\0IEND\xaeB`\x82"
)


@pytest.fixture
def queue(opened: Callable[..., Any], url: str, channel: Any) -> Any:
    """The page of a queue."""
    channel.declare_queue("jobs")
    return opened(f"{url}/#/queues/%2F/jobs")


def choose(page: Any, number: int) -> None:
    page.get_by_role("checkbox", name="Select message").nth(number).check()


@pytest.mark.parametrize(
    ("body", "properties", "seen"),
    [
        (b'{"order": {"total": 7}}', {"content_type": "application/json"}, "total: 7"),
        (b"a text <b>as it is</b>", {}, "a text <b>as it is</b>"),
        (msgpack.packb({"size": [1, 2]}), {"content_type": "application/x-msgpack"}, "size [2]"),
        (pickle.dumps(object), {"content_type": "application/x-python-serialize"}, "not decoded"),
        (b"\xff\xfe\0A", {}, "ff fe 00 41"),
        (b"no gzip", {"headers": {"compression": "application/x-gzip"}}, "Cannot decompress"),
        (zlib.compress(b"packed"), {"content_encoding": "deflate"}, "packed"),
        (b"{broken", {"content_type": "application/json"}, "body is invalid or truncated"),
    ],
    ids=["json", "text", "msgpack", "pickle", "bytes", "not as it says", "packed", "broken"],
)  # fmt: skip
def test_a_body_is_rendered_by_its_content_type(
    queue: Any, publish: Callable[..., None], body: bytes, properties: dict[str, Any], seen: str
) -> None:
    publish("jobs", body, **properties)
    queue.get_by_role("button", name="Open").click()
    expect(queue.locator(".message")).to_contain_text(seen)


def test_an_image_body_is_displayed(queue: Any, publish: Callable[..., None]) -> None:
    publish("jobs", PIXEL, content_type="image/png")
    queue.get_by_role("button", name="Open").click()
    expect(queue.get_by_alt_text("Image, ")).to_be_visible()


def test_viewing_messages_neither_removes_nor_redelivers_them(
    queue: Any, publish: Callable[..., None], channel: Any
) -> None:
    for number in range(3):
        publish("jobs", b"%d" % number)
    expect(queue.get_by_role("button", name="Open")).to_have_count(3)
    got = channel.get("jobs", no_ack=True)
    assert (got.entry.message.body, got.entry.redelivered) == (b"0", False)
    expect(queue.get_by_role("button", name="Open")).to_have_count(2)


def test_a_dead_lettered_message_shows_its_history_and_can_be_requeued(
    opened: Callable[..., Any], url: str, channel: Any, publish: Callable[..., None]
) -> None:
    channel.declare_queue("dead")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("jobs", arguments=arguments)
    publish("jobs", b"poison")
    channel.reject(channel.get("jobs").entry.tag, requeue=False)
    page = opened(f"{url}/#/queues/%2F/dead")
    page.get_by_role("button", name="Open").click()
    expect(page.locator(".deaths")).to_contain_text("Rejected by a consumer of jobs")
    page.get_by_role("button", name="Requeue").click()
    page.get_by_role("dialog").get_by_role("button", name="Requeue").click()
    expect(page.get_by_text("1 message requeued.")).to_be_visible()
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
    expect(queue.get_by_role("button", name="Open")).to_have_count(3)
    choose(queue, 0)
    choose(queue, 1)
    queue.get_by_role("button", name="Delete …", exact=True).click()
    queue.get_by_role("dialog", name="Delete 2 messages from jobs?").get_by_role(
        "button", name="Delete"
    ).click()
    expect(queue.get_by_role("button", name="Open")).to_have_count(1)
    assert channel.get("jobs", no_ack=True).entry.message.body == b"3"


def test_the_purge_confirmation_states_the_current_message_count(
    queue: Any, publish: Callable[..., None], broker: Broker
) -> None:
    publish("jobs", b"x")
    expect(queue.get_by_role("button", name="Open")).to_have_count(1)
    for _ in range(4):  # which the page does not show yet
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


def test_a_message_is_published_by_hand(queue: Any, channel: Any) -> None:
    queue.get_by_role("button", name="Publish").click()
    dialog = queue.get_by_role("dialog")
    dialog.get_by_label("Body").fill('{"a": 1}')
    dialog.get_by_label("Content type").fill("application/json")
    dialog.get_by_label("Headers").fill("tries = 3\nfrom: me")
    dialog.get_by_label("Properties").fill("correlation_id = 7")
    dialog.get_by_role("button", name="Publish").click()
    expect(queue.get_by_text("Published.")).to_be_visible()
    found = channel.get("jobs").entry.message
    assert (found.body, found.properties.correlation_id) == (b'{"a": 1}', "7")
    assert found.properties.headers == {"tries": 3, "from": "me"}
