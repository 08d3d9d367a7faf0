"""The workers of the latest release share their queues with today's workers and clients."""

import os
import subprocess
import sys
from itertools import cycle

import pytest

from minibroker.testing import TestBroker
from minibroker_client import RpcClient

from ..support.releases import LATEST, archive_of
from ..support.waiting import TIMEOUT

SERVICE = """
import os, sys
from minibroker_client import Worker
worker = Worker(sys.argv[1])

@worker.handler("jobs")
def handle(body):
    if body == "poison":
        os._exit(9)
    worker.stop()
    return body

worker.run()
"""


@pytest.mark.full
def test_released_and_current_workers_count_crashes_together(tmp_path):
    archive_of(LATEST, "client", "minibroker").extractall(tmp_path)
    released = {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(tmp_path / "client")])}
    with TestBroker() as broker, RpcClient(broker.url) as client:
        command = [sys.executable, "-P", "-c", SERVICE, broker.url]
        for body in ("poison", "healthy"):
            client.send("jobs", body, compression="zlib")
        codes = [
            subprocess.call(command, env=os.environ | variables, timeout=TIMEOUT)
            for variables, _ in zip(cycle([released, {}]), range(5))
        ]
        assert codes == [9, 9, 9, 9, 0]
        assert broker.assert_dead_lettered("jobs").exception.startswith("WorkerCrashed")
        broker.assert_queue("jobs.crashes", ready=0)
