"""The commands and the configuration in README.md and docs/ are valid."""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64encode
from inspect import signature
from typing import TYPE_CHECKING
from urllib.request import Request, urlopen

import pytest

from minibroker import Broker
from minibroker.cli import main, make_parser
from minibroker.management import serve_metrics
from minibroker.node.options import collect

from .test_python_blocks import ROOT, pages

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SHELL = re.compile(r"^ *```(?:sh|bash|console)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
TOML = re.compile(r"^```toml\n(# minibroker serve --config .*?)^```", re.MULTILINE | re.DOTALL)


def commands(text: str) -> Iterator[list[str]]:
    """Yield the arguments of each `minibroker` command in a page's shell blocks."""
    for block in SHELL.findall(text):
        for line in block.replace("\\\n", " ").splitlines():
            words = shlex.split(line.replace("$$", "4711"), comments=True)
            if words[:1] == ["minibroker"]:
                yield [word for word in words[1:] if word != "&"]


def test_every_documented_command_parses() -> None:
    found = [words for page in pages() for words in commands(page.read_text(encoding="utf-8"))]
    assert len(found) > 20
    parser = make_parser()
    for words in found:
        parser.parse_args(words)  # exits on a usage error


def test_the_documented_management_commands_succeed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    pytest.importorskip("starlette")
    page = (ROOT / "docs/server/command-line.md").read_text(encoding="utf-8")
    section = page.split("## Commands\n")[1].split("\n## ")[0]
    with Broker(history=100) as broker, broker.connect() as connection:
        channel = connection.channel()
        for name in ("other", "dead", "order"):
            channel.declare_queue(name, durable=True)
        server = broker.listen(port=0, management=0)
        monkeypatch.setenv("MINIBROKER_URL", server.management_url or "")
        status = {
            " ".join(words): main([*words, "--no-follow"] if words[0] == "tail" else words)
            for words in commands(section)
        }
    assert len(status) > 8
    failed = {command for command, code in status.items() if code}
    assert failed == {"cancel jobs 3f2a9c", "close 127.0.0.1:50312"}
    assert '{"id": 1}' in capsys.readouterr().out


def test_the_api_responds_at_the_documented_path() -> None:
    pytest.importorskip("starlette")
    page = (ROOT / "docs/server/http-api.md").read_text(encoding="utf-8")
    (user, path) = re.findall(r"^curl -u (\S+) http://localhost:15672(\S+)", page, re.MULTILINE)[0]
    with Broker() as broker, broker.listen(port=0, management=0) as server:
        request = Request(f"{server.management_url}{path}")
        request.add_header("Authorization", f"Basic {b64encode(user.encode()).decode()}")
        with urlopen(request, timeout=10) as answer:
            assert json.load(answer) == []


def test_the_prometheus_example_targets_the_metrics_port() -> None:
    yaml = pytest.importorskip("yaml")
    page = (ROOT / "docs/server/metrics.md").read_text(encoding="utf-8")
    (block,) = re.findall(r"^```yaml\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (job,) = yaml.safe_load(block)["scrape_configs"]
    port = signature(serve_metrics).parameters["port"].default
    assert job["static_configs"][0]["targets"] == [f"localhost:{port}"]


def test_the_server_configuration_example_is_valid(tmp_path: Path) -> None:
    (text,) = TOML.findall((ROOT / "docs/server/configuration.md").read_text(encoding="utf-8"))
    (tmp_path / "broker.toml").write_text(text, encoding="utf-8")
    config = collect({"config": str(tmp_path / "broker.toml")}, {})
    assert [user.name for user in config.accounts] == ["ann", "till-7"]
    assert 5671 in [each.port for each in config.listeners]
