"""`minibroker publish` rejects an oversized input without reading all of it."""

from __future__ import annotations

import sys
from dataclasses import replace
from io import BytesIO
from types import SimpleNamespace

import pytest

from minibroker import Broker
from minibroker.management import request_body, serve
from minibroker.management.routes import messages
from minibroker.model.profile import get_profile

from .conftest import Command

pytestmark = pytest.mark.integration
CHUNK = 100


@pytest.fixture(params=["message size", "request size", "data directory"])
def limited(request, monkeypatch, capsys, tmp_path):
    """Yield a command runner, and the size of the largest body that its broker accepts."""
    monkeypatch.setattr("minibroker.cli.remote.messages.CHUNK_SIZE", CHUNK)
    if request.param != "message size":
        for module in messages, request_body:
            monkeypatch.setattr(module, "MAX_BODY", 1000)
    profile = replace(get_profile("rabbitmq-4.2"), max_message_size=2000)
    is_directory = request.param == "data directory"
    with Broker(data=tmp_path / "data" if is_directory else None, profile=profile) as broker:
        broker.connect().channel().declare_queue("q", durable=True)
        if is_directory:
            broker.share()
        url = (tmp_path / "data").as_uri() if is_directory else serve(broker, "127.0.0.1", 0).url
        yield Command(url, capsys), 672 if request.param == "request size" else 2000


def test_input_is_read_only_up_to_the_limit(limited, monkeypatch, tmp_path):
    cli, limit = limited

    def publish(source, status):
        monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=source))
        cli("publish", "q", status=status)
        assert not status or (
            f"at most {limit} bytes" in cli.errors and cli.errors.count("\n") == 1
        )
        return source.tell()

    publish(BytesIO(bytes(limit)), 0)
    assert cli.json("get", "q")[0]["payload_bytes"] == limit
    publish(BytesIO(bytes(limit + 1)), 1)
    assert publish(BytesIO(bytes(10 * limit)), 1) <= limit + CHUNK
    (tmp_path / "body").write_bytes(bytes(limit + 1))
    with (tmp_path / "body").open("rb") as file:
        assert publish(file, 1) == CHUNK
        file.seek(1)
        publish(file, 0)
