"""Fixtures that open a broker's web UI in Debian's Chromium."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.wire.properties import Properties

from ...interop.needed import missing

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

PATIENCE = 20_000
"""Milliseconds that a busy machine may take for what comes within a second."""


@pytest.fixture(scope="module")  # it leaves an event loop running, which others cannot bear
def chromium(other_programs: None) -> Iterator[Any]:
    """One browser for all tests of a module."""
    program = shutil.which("chromium")
    if program is None:
        missing("chromium")
    api = pytest.importorskip("playwright.sync_api")
    api.expect.set_options(timeout=PATIENCE)
    with api.sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--no-sandbox"])
        yield browser
        browser.close()


@pytest.fixture
def opened(chromium: Any) -> Iterator[Callable[..., Any]]:
    """`opened(url)`: a page of its own, which must not complain."""
    contexts: list[Any] = []
    complaints: list[str] = []

    def told(message: Any) -> None:
        # What a login is refused with, and a broker that is gone, is told by the page itself.
        if message.type == "error" and "Failed to load resource" not in message.text:
            complaints.append(message.text)

    def open_(url: str, **options: Any) -> Any:
        context = chromium.new_context(**options)
        contexts.append(context)
        page = context.new_page()
        page.set_default_timeout(PATIENCE)
        page.on("console", told)
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.goto(url)
        return page

    yield open_
    for context in contexts:
        context.close()
    assert complaints == []


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def channel(broker: Broker) -> Any:
    """A channel of a program that runs beside the page."""
    return broker.connect().channel()


@pytest.fixture
def url(broker: Broker) -> Iterator[str]:
    with broker.listen(management=0) as server:
        yield server.management_url


@pytest.fixture
def publish(channel: Any) -> Callable[..., None]:
    """`publish(key, body, exchange="", **properties)`."""

    def publish(key: str, body: bytes, exchange: str = "", **properties: Any) -> None:
        channel.publish(exchange, key, body, Properties(**properties))

    return publish
