"""The example in docs/bridges.md works with each kind of broker, and its TOML is current."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker

from ..support.servers.shared import shared_server

if TYPE_CHECKING:
    from collections.abc import Iterator


ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "bridges.md").read_text(encoding="utf-8")
(FORWARD,) = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
OURS = 'CENTRAL = "memory://central"'
WHERE = ["memory", "file", "minibroker-native", "amqp", "rabbitmq"]


@pytest.fixture(params=WHERE)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """The URL of a broker that nobody else uses, or of a RabbitMQ."""
    if request.param == "rabbitmq":
        yield shared_server("rabbitmq").url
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
    assert FORWARD.count(OURS) == 1
    program = FORWARD.replace(OURS, f"CENTRAL = {url!r}")
    exec(compile(program, "In process", "exec"), {"__name__": "__main__"})


def test_the_page_shows_the_device_example_config() -> None:
    (text,) = re.findall(r"^```toml\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert (ROOT / "examples/device/bridge.toml").read_text(encoding="utf-8").endswith(text)
