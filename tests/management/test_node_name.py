"""`RABBITMQ_NODENAME` names the node in the HTTP API and the metrics, as it does in the tools."""

from __future__ import annotations

import socket

import pytest

from minibroker.container.rabbitmq_tools.nodes import NodeDirectory
from minibroker.management import app

from .api_client import ApiClient


@pytest.mark.parametrize(
    ("given", "name"), [("", "rabbit@box"), ("shop", "shop@box"), ("shop@mq.lan", "shop@mq.lan")]
)
def test_the_api_and_the_tools_agree_on_the_node_name(broker, hosted, monkeypatch, given, name):
    monkeypatch.setenv("RABBITMQ_NODENAME", given)
    monkeypatch.setattr(socket, "gethostname", lambda: "box.example.com")
    delegator, server = hosted
    delegator.current = app(broker)
    api = ApiClient(server.url)
    assert api("GET", "/overview").json["node"] == NodeDirectory("tools").name == name
    assert api("GET", f"/nodes/{name}").json["name"] == name
