"""The test of every service: one order is charged once. The argument is a module with `send`."""

from __future__ import annotations

import json
import os
import sys
import time
from importlib import import_module
from urllib.request import Request, urlopen

import ledger

JOB_TIMEOUT = 4
"""Seconds for a job that continues after its ack, which the broker cannot wait for."""


def control(path, **fields):
    url = os.environ["MINIBROKER_TEST_CONTROL_URL"] + path
    headers = {"Content-Type": "application/json"}
    urlopen(Request(url, json.dumps(fields).encode(), headers)).close()


if len(sys.argv) > 1:
    import_module(sys.argv[1]).send(7)
else:
    properties = {"content_type": "application/json"}
    control("/publish", routing_key="orders", body="7", properties=properties)
control("/settle", timeout=30)
deadline = time.monotonic() + JOB_TIMEOUT
while not ledger.charged() and time.monotonic() < deadline:
    time.sleep(0.02)
control("/settle", timeout=30)
assert ledger.charged() == ["7"], ledger.charged()
