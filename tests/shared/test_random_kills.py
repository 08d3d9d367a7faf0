"""Kills random processes under load, and counts the messages.

`MINIBROKER_KILLS` sets the number of kills for a longer run.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from minibroker import Broker, shared
from minibroker_client import Connection

from ..support.platforms import WINE
from ..support.waiting import TIMEOUT, wait_until
from .processes import ENVIRONMENT, kill_broker, shared_files

pytestmark = pytest.mark.integration
KILLS = int(os.environ.get("MINIBROKER_KILLS", "12"))
PRODUCERS = ["producer", "confirming_producer"]
ROLES = [*PRODUCERS, "getter", "consumer", "async_consumer"]


class Load:
    def __init__(self, url, folder):
        self.url, self.folder = url, folder
        self.running = {}

    def start(self, role):
        name = f"{role}{len(list(self.folder.glob('*.report')))}"
        report = self.folder / f"{name}.report"
        report.touch()
        command = [
            sys.executable,
            Path(__file__).with_name("load.py"),
            self.url,
            report,
            role,
            name,
        ]
        with report.with_suffix(".errors").open("w") as errors:
            self.running[role] = subprocess.Popen(command, env=ENVIRONMENT, stderr=errors), report

    def kill(self, role):
        process, _ = self.running.pop(role)
        process.kill()
        process.wait()

    def wait_for_progress(self, size):
        """Wait until each process has reported `size` more bytes. None may have exited."""
        goals = {report: report.stat().st_size + size for _, report in self.running.values()}

        def has_progressed():
            for process, report in self.running.values():
                assert process.poll() is None, report.with_suffix(".errors").read_text()
            return all(report.stat().st_size >= goal for report, goal in goals.items())

        wait_until(has_progressed)

    def events(self, kind):
        lines = (
            line for each in self.folder.glob("*.report") for line in each.read_text().splitlines()
        )
        return Counter(line.split()[1] for line in lines if line.startswith(f"{kind} "))


@pytest.mark.parametrize("seed", [1])
def test_no_completed_put_or_ack_is_lost(directory, url, tmp_path, seed):
    chance, load, kills = random.Random(seed), Load(url, tmp_path), Counter()
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        connection.SimpleQueue("jobs")
        try:
            for role in ROLES:
                load.start(role)
            for _ in range(KILLS):
                load.wait_for_progress(chance.randrange(100, 1000))
                victim = chance.choice([*ROLES, *["broker"] * len(ROLES)])
                kills[victim] += 1
                if victim == "broker":
                    kill_broker(directory)
                else:
                    load.kill(victim)
                    load.start(victim)
            load.wait_for_progress(100)
        finally:
            for role in list(load.running):
                kills[role] += 1
                load.kill(role)
    shared.take_over(directory).release()
    with Broker(data=directory) as broker, Connection(broker) as connection:
        queue = connection.SimpleQueue("jobs")
        left = Counter(queue.get_nowait().payload for _ in range(queue.qsize()))

    put, got, acked = load.events("put"), load.events("got"), load.events("acked")
    assert kills["broker"] > 0
    assert not put.keys() - got.keys() - left.keys(), "a put was lost"
    # Only a consumer's kill can separate its ack from the report, and only a broker's can make the
    # ack raise although it was stored.
    consumer_kills = sum(kills[role] for role in ROLES if role not in PRODUCERS)
    assert len(put.keys() - acked.keys() - left.keys()) <= consumer_kills + 3 * kills["broker"]
    # A message exists twice only if its put was interrupted by a broker's kill.
    copies = acked + left
    assert copies.total() - len(copies) <= len(PRODUCERS) * kills["broker"], "an ack was lost"
    log = directory / "shared.log"
    if WINE and log.exists():  # Wine can leave a killed client's socket for the broker to close
        for line in log.read_text(encoding="utf-8").splitlines():
            assert "reason 'shutdown'" in line or "missed heartbeats" in line
        log.unlink()
    assert shared_files(directory) == ["shared.lock"]
