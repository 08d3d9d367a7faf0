"""`rabbitmqctl` and `minibroker queues` import and request only what they need."""

from __future__ import annotations

import shlex
import subprocess
import sys
from contextlib import ExitStack

import pytest

from minibroker.admin.http_api import HttpApi
from minibroker.cli import main
from minibroker.cli.remote.lists import QUEUE_FIELDS
from minibroker.container.rabbitmq_tools.commands.lists import LISTINGS
from minibroker.wire.amqp import spec

from ..container.rabbitmq_tools.conftest import Tools
from ..support.raw_client import RawClient
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT

pytestmark = pytest.mark.integration
HEAVY = {"asyncio", "minibroker.core", "minibroker.management"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Yield the tools of a broker with a consumer and a message, and the URL of its HTTP API."""
    with ExitStack() as stack:
        tools = Tools(tmp_path_factory.mktemp("ctl"), stack)
        served = tools.serve("--management=0", RABBITMQ_NODENAME="")
        client = stack.enter_context(RawClient.login(served.port))
        client.call(spec.QueueDeclare(queue="q", durable=True, auto_delete=True))
        client.call(spec.BasicConsume(queue="q", consumer_tag="t"))
        client.call(spec.QueueDeclare(queue="waiting", durable=True))
        url = f"http://127.0.0.1:{tools.ports()['http']}"
        assert main(["publish", "waiting", "body", "--url", url]) == 0
        yield tools, url


@pytest.fixture
def requests(monkeypatch):
    """Return the path and the `columns` of each GET request."""
    sent, get = [], HttpApi.get

    def record(api, *names, **query):
        sent.append(("/".join(names), query.get("columns")))
        return get(api, *names, **query)

    monkeypatch.setattr(HttpApi, "get", record)
    return sent


@pytest.mark.parametrize(
    ("module", "arguments"),
    [
        ("container.rabbitmq_tools.main", "'rabbitmqctl', ['list_queues'], sys.argv[1]"),
        ("cli", "['queues', '--url', sys.argv[2]]"),
        ("cli", "['get', 'waiting', '--url', sys.argv[2]]"),
    ],
    ids=["rabbitmqctl", "queues", "get"],
)
def test_the_broker_is_not_imported(node, module, arguments):
    program = (
        f"import sys; from minibroker.{module} import main\n"
        f"assert main({arguments}) == 0; print(*sys.modules)"
    )
    command = [sys.executable, "-c", program, str(node[0].directory), node[1]]
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT, env=environment())
    modules = set(output.splitlines()[-1].split())
    assert not HEAVY & modules


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("queues", ("queues", QUEUE_FIELDS)),
        ("queues --vhost /", ("queues//", QUEUE_FIELDS)),
        ("queues --json", ("queues", None)),
        ("list_queues consumers", ("queues//", "consumers,name,vhost,arguments")),
        ("list_vhosts", ("vhosts", "name")),
    ],
)
def test_one_request_names_the_columns(node, requests, line, expected):
    if line.startswith("list_"):
        node[0].ok(line)
    else:
        assert main([*shlex.split(line), "--url", node[1]]) == 0
    assert requests == [expected]


def test_the_output_is_the_same_as_with_all_columns(node, monkeypatch, capsys):
    tools, url = node

    def outputs():
        assert main(["queues", "--url", url]) == 0
        yield capsys.readouterr()
        for each in LISTINGS:
            command = f"list_{each.resource.replace('-', '_')}"
            yield tools.ok(f"{command} {each.default_columns.split()[-1]}")
            yield tools.ok(f"{command} {each.default_columns}")

    selected = list(outputs())
    monkeypatch.setattr(HttpApi, "get", lambda api, *names, **_: api.request("GET", *names))
    assert selected == list(outputs())
