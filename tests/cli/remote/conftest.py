"""Fixtures: brokers with an HTTP API, and a runner for the commands that use it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.management import serve

from ...support.servers.shared import shared_server


class Command:
    """Runs CLI commands against one broker and checks their exit status."""

    def __init__(self, url: str, capsys: pytest.CaptureFixture[str]) -> None:
        self.url = url
        self._capsys = capsys
        self.errors = ""

    def __call__(self, *words: str, status: int = 0) -> list[str]:
        """Run a command with `--url`, check its exit status and return its output lines."""
        return self.plain(*words, "--url", self.url, status=status)

    def plain(self, *words: str, status: int = 0) -> list[str]:
        """Run a command without `--url`, check its exit status and return its output lines."""
        self._capsys.readouterr()
        found = main(words)
        out, self.errors = self._capsys.readouterr()
        assert found == status, self.errors
        return out.splitlines()

    def json(self, *words: str, status: int = 0) -> Any:
        """Run a command with `--json` and return the parsed output."""
        return json.loads("\n".join(self(*words, "--json", status=status)))


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def cli(broker: Broker, capsys: pytest.CaptureFixture[str]) -> Command:
    """Return a command runner for the `broker` fixture."""
    return Command(serve(broker, "127.0.0.1", 0).url, capsys)


@pytest.fixture(params=["minibroker", "rabbitmq"])
def command(request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]) -> Command:
    """Return a command runner for MiniBroker or for the shared RabbitMQ node."""
    if request.param == "minibroker":
        found: Command = request.getfixturevalue("cli")
        return found
    return Command(shared_server("rabbitmq-with-plugins").api, capsys)
