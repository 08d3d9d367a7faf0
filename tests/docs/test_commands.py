"""The commands and the configuration in README.md and docs/ are valid."""

from __future__ import annotations

import re
import shlex
from contextlib import ExitStack
from inspect import signature
from itertools import takewhile
from threading import Thread
from typing import TYPE_CHECKING, Any
from wsgiref.simple_server import make_server

import pytest

from minibroker import Broker
from minibroker.cli import main, make_parser
from minibroker.management import serve_metrics
from minibroker.node.options import collect
from minibroker_client import Connection, Queue

from ..support.servers.serve import ServeProcess
from .manual import example, examples, read
from .test_python_blocks import pages

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

THIS_TEST = "tests/docs/test_commands.py"
SHELL = re.compile(r"^ *```(?:sh|bash|console)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
TOML = re.compile(
    r"^```toml broker\.toml\n(.*?)^```",
    re.MULTILINE | re.DOTALL,
)
"""Matches the server's configuration file."""
COMMAND = re.compile(r"^ *minibroker (?=-|[a-z]+(?: |$))(.*)", re.MULTILINE)
"""Matches a command, but not output such as `minibroker 0.5.0` or `minibroker: error`."""
SHELL_SYNTAX = re.compile(r"[|&;<>]|\d>")


def commands(text: str) -> Iterator[list[str]]:
    """Yield the arguments of each `minibroker` command in a page's shell blocks."""
    for block in SHELL.findall(text):
        yield from commands_in(block)


def commands_in(script: str) -> Iterator[list[str]]:
    for line in COMMAND.findall(script.replace("\\\n", " ")):
        words = shlex.split(line.replace("$$", "4711"), comments=True)
        yield list(takewhile(lambda word: not SHELL_SYNTAX.match(word), words))


def test_every_documented_command_parses() -> None:
    found = [words for page in pages() for words in commands(page.read_text(encoding="utf-8"))]
    assert len(found) > 20
    parser = make_parser()
    for words in found:
        parser.parse_args(words)  # exits on a usage error


@pytest.mark.parametrize(
    ("page", "missing_targets"),
    [
        (
            "command-line",
            {"jobs orders --id 3f2a9c", "cancel orders 3f2a9c", "close 127.0.0.1:50312"},
        ),
        ("message-history", set()),
    ],
)
def test_the_documented_management_commands_succeed(
    page: str, missing_targets: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("starlette")
    blocks = examples(f"docs/server/{page}.md")
    script = "".join(each.text for each in blocks if THIS_TEST in each.marked("tested by"))
    with Broker(history=100) as broker, broker.connect() as connection:
        channel = connection.channel()
        for name in ("archive", "orders.dead"):
            channel.declare_queue(name, durable=True)
        server = broker.listen(port=0, management=0)
        monkeypatch.setenv("MINIBROKER_URL", server.management_url or "")
        status = {
            " ".join(words): main([*words, "--no-follow"] if words[0] == "tail" else words)
            for words in commands_in(script)
        }
    assert len(status) >= 3
    assert {command for command, code in status.items() if code} == missing_targets


@pytest.mark.integration
def test_the_authentication_service_decides_logins_and_permissions(tmp_path: Path) -> None:
    pytest.importorskip("flask")
    page = "docs/server/http-authentication.md"
    service: dict[str, Any] = {"__name__": "auth"}
    exec(example(page, "Flask(__name__)"), service)
    with make_server("127.0.0.1", 0, service["app"]) as http, ExitStack() as stack:
        Thread(target=http.serve_forever, args=[0.01], daemon=True).start()
        stack.callback(http.shutdown)
        settings = example(page, "auth_http.user_path")
        conf = tmp_path / "rabbitmq.conf"
        conf.write_text(settings.replace("localhost:8000", f"127.0.0.1:{http.server_port}"))
        served = stack.enter_context(ServeProcess("--config", str(conf), "--no-management"))
        connection = stack.enter_context(Connection(served.url.replace("//", "//ann:secret@")))
        Queue("ann.orders")(connection).declare()
        with pytest.raises(Exception, match="ACCESS_REFUSED"):
            Queue("orders")(connection).declare()
        with pytest.raises(Exception, match="ACCESS_REFUSED"):
            stack.enter_context(Connection(served.url.replace("//", "//ann:wrong@"))).connect()


def test_the_prometheus_example_targets_the_metrics_port() -> None:
    yaml = pytest.importorskip("yaml")
    (job,) = yaml.safe_load(example("docs/server/http-api.md", "scrape_configs"))["scrape_configs"]
    port = signature(serve_metrics).parameters["port"].default
    assert job["static_configs"][0]["targets"] == [f"localhost:{port}"]


def test_the_server_configuration_example_is_valid(tmp_path: Path) -> None:
    (text,) = TOML.findall(read("docs/server/configuration.md"))
    (tmp_path / "broker.toml").write_text(text, encoding="utf-8")
    config = collect({"config": str(tmp_path / "broker.toml")}, {})
    assert [user.name for user in config.accounts] == ["ann", "till-7"]
    assert 5671 in [each.port for each in config.listeners]
