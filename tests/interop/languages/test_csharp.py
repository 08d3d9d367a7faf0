"""Debian's C# client, the only real client here that speaks AMQP 0-8."""

from __future__ import annotations

import subprocess
from pathlib import Path

from minibroker import Broker

from ...support.installed import require_command

PROGRAM = Path(__file__).parent / "csharp" / "Greeting.cs"


def test_amqp_0_8_client_is_accepted_where_rabbitmq_accepts_it(tmp_path: Path) -> None:
    program = tmp_path / "greeting.exe"
    compiler, runtime = require_command("mcs"), require_command("mono")
    subprocess.run([compiler, "-r:RabbitMQ.Client", f"-out:{program}", PROGRAM], check=True)
    with Broker(profile="rabbitmq-3.13") as broker, broker.listen("127.0.0.1", 0) as server:
        address = server.url.removeprefix("amqp://")
        done = subprocess.run(
            [runtime, program, address], capture_output=True, text=True, timeout=60, check=True
        )
    hello, again, refusal, closed = done.stdout.splitlines()
    assert (hello, again, closed) == ("hello", "again", "closed")
    assert 'code=404, text="NOT_FOUND - no queue' in refusal
