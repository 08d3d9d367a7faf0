"""Fixtures that open a broker's web UI in Debian's Chromium."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.wire.properties import Properties

from ...support.installed import missing

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

TIMEOUT = 20_000
"""Milliseconds to wait for an element. It is generous, for busy machines."""


# Playwright keeps an event loop running, which would break the asyncio tests of other modules.
@pytest.fixture(scope="module")
def chromium(third_party_server: None) -> Iterator[Any]:
    """Launch one browser for all tests of a module."""
    program = shutil.which("chromium")
    if program is None:
        missing("chromium")
    api = pytest.importorskip("playwright.sync_api")
    api.expect.set_options(timeout=TIMEOUT)
    with api.sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--no-sandbox"])
        yield browser
        browser.close()


@pytest.fixture
def open_page(chromium: Any) -> Iterator[Callable[..., Any]]:
    """Return a function that opens a URL in a new page. A script error fails the test."""
    contexts: list[Any] = []
    errors: list[str] = []

    def on_console(message: Any) -> None:
        # Failed requests are expected: the web UI reports them itself.
        if message.type == "error" and "Failed to load resource" not in message.text:
            errors.append(message.text)

    def open_(url: str, **options: Any) -> Any:
        context = chromium.new_context(**options)
        contexts.append(context)
        page = context.new_page()
        page.set_default_timeout(TIMEOUT)
        page.on("console", on_console)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(url)
        return page

    yield open_
    for context in contexts:
        context.close()
    assert errors == []


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def channel(broker: Broker) -> Any:
    """Return a channel of an in-process client."""
    return broker.connect().channel()


@pytest.fixture
def url(broker: Broker) -> Iterator[str]:
    with broker.listen(management=0) as server:
        yield server.management_url


@pytest.fixture
def publish(channel: Any) -> Callable[..., None]:
    """Return the function `publish(key, body, exchange="", **properties)`."""

    def publish(key: str, body: bytes, exchange: str = "", **properties: Any) -> None:
        channel.publish(exchange, key, body, Properties(**properties))

    return publish
