"""`move` on RabbitMQ, where it uses a shovel."""

from types import SimpleNamespace

import pytest

from minibroker.admin import rabbitmq
from minibroker.cli.remote.text import print_notice


@pytest.mark.parametrize("target", ["to", "exchange"])
def test_only_a_move_to_an_exchange_warns_about_unroutable_messages(target, monkeypatch, capsys):
    api = SimpleNamespace(get=lambda *_: {"arguments": {}}, request=lambda *_, **__: None)
    monkeypatch.setattr(rabbitmq, "_wait_for_shovel", lambda *_: None)
    monkeypatch.setattr(rabbitmq, "_remaining_count", lambda *_: 0)
    rabbitmq.move_with_shovel(api, "/", "jobs", "move", {target: "other"}, print_notice)
    assert ("routes to no queue" in capsys.readouterr().err) == (target == "exchange")
