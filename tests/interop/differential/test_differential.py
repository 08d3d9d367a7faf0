"""Random programs give clients the same results on MiniBroker and on each real RabbitMQ.

MINIBROKER_DIFFERENTIAL sets the number of programs per version; `make differential` runs 5,000.
Programs that are nondeterministic on RabbitMQ itself are excluded, and must be rare.
"""

from __future__ import annotations

import os
import re
from contextlib import closing
from pathlib import Path

import pytest

from minibroker.cli import main

from ...support.hanging import may_take_long
from ...support.servers.base import AmqpServer
from ...support.servers.rabbitmq import INSTALLED, VERSION, RabbitMQServer
from .test_programs import recorded_on

PROGRAMS = int(os.environ.get("MINIBROKER_DIFFERENTIAL", "125"))
AT_ONCE = 25
"""Programs in one run, of which `LEFT_OUT` may have no steady answer."""
LEFT_OUT = 5
SEEDS = range(1, PROGRAMS + 1, AT_ONCE)
Capture = pytest.CaptureFixture[str]


def count_equal(server: AmqpServer, capsys: Capture, *options: str) -> int:
    """Compare, and fail at a difference."""
    status = main(["differential", "--against", server.url, *options])
    printed = capsys.readouterr().out
    assert status == 0, printed
    assert f"with profile rabbitmq-{server.version}\n" in printed
    equal = re.search(r"(\d+) equal", printed)
    assert equal is not None
    return int(equal[1])


def compare_from(seed: int, server: AmqpServer, capsys: Capture) -> None:
    equal = count_equal(server, capsys, "--seed", str(seed), "--programs", str(AT_ONCE))
    assert equal >= AT_ONCE - LEFT_OUT


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("amqp_server", ["rabbitmq"], indirect=True)
def test_clients_see_the_same(amqp_server: AmqpServer, seed: int, capsys: Capture) -> None:
    compare_from(seed, amqp_server, capsys)


@pytest.mark.parametrize("version", [each for each in INSTALLED if each != VERSION])
def test_clients_see_the_same_on_the_other_versions(
    version: str, tmp_path: Path, capsys: Capture
) -> None:
    """One test for all of a version: its server is started once, however tests are shared out."""
    may_take_long()
    with closing(RabbitMQServer(tmp_path, version=version)) as server:
        server.start()
        for file in recorded_on(version):
            count_equal(server, capsys, "--replay", str(file))
        for seed in SEEDS:
            compare_from(seed, server, capsys)
