"""Runs the session and the program of "Record and replay" in docs/testing/real-broker.md."""

from __future__ import annotations

import re
import runpy
import shlex
import signal

import pytest

from minibroker.cli import main
from minibroker.testing import TestBroker
from minibroker_client import Connection

from ..support.servers.serve import CliProcess, environment
from .manual import example, write_files

PAGE = "docs/testing/real-broker.md"


@pytest.mark.integration
def test_recorded_messages_are_replayed_and_counted(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    write_files(PAGE, tmp_path)
    record, ready, _, replay, summary = example(PAGE, "$ minibroker record").splitlines()

    def arguments(command, broker):
        return shlex.split(re.sub(r"amqp://\S+", broker.url, command))[2:]

    with TestBroker() as source, CliProcess(arguments(record, source), env=environment()) as proxy:
        proxy.read_ready_line()
        assert proxy.ready.rpartition(":")[0] == ready.rpartition(":")[0]
        with Connection(proxy.url) as connection, connection.SimpleQueue("orders") as orders:
            orders.put(1)
            orders.put(2)
        assert proxy.shut_down(signal.SIGINT)[0] == 0
    with TestBroker() as target:
        assert main(arguments(replay, target)) == 0
        target.assert_queue("orders", bodies=[1, 2])
    assert summary.replace("12000", "2") in capsys.readouterr().out
    runpy.run_path("count.py")
    assert capsys.readouterr().out == "Counter({'orders': 2})\n"
