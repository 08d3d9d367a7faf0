"""The example in docs/embedding/bridges.md works with each broker, and its TOML is current."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker

from ..support.servers.shared import rabbitmq_vhost

if TYPE_CHECKING:
    from collections.abc import Iterator


ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/embedding/bridges.md").read_text(encoding="utf-8")
(FORWARD,) = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
URL_LINE = 'CENTRAL = "memory://central"'
TRANSPORTS = ["memory", "file", "minibroker-native", "amqp", "rabbitmq"]


@pytest.fixture(params=TRANSPORTS)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Yield the URL of a private broker or RabbitMQ virtual host."""
    if request.param == "rabbitmq":
        with rabbitmq_vhost() as vhost_url:
            yield vhost_url
    elif request.param == "file":
        yield f"file://{tmp_path}/central"
    elif request.param == "memory":
        yield f"memory://{tmp_path.name}"
    else:
        with Broker() as broker, broker.listen() as server:
            yield server.url if request.param == "amqp" else server.native_url


def test_the_example_forwards_to_each_kind_of_broker(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert FORWARD.count(URL_LINE) == 1
    program = FORWARD.replace(URL_LINE, f"CENTRAL = {url!r}")
    exec(compile(program, "In process", "exec"), {"__name__": "__main__"})


def test_the_page_shows_the_device_example_config() -> None:
    (text,) = re.findall(r"^```toml\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert (ROOT / "examples/device/bridge.toml").read_text(encoding="utf-8").endswith(text)
