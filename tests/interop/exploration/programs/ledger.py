"""The state of the Python services: one line for each charged order, in the file `ledger`."""

from __future__ import annotations

import os
import time
from pathlib import Path

BUG = os.environ.get("BUG", "")
JOB_SECONDS = float(os.environ.get("JOB_SECONDS", "0.4"))
_seen = set()


def charged():
    return Path("ledger").read_text().split() if Path("ledger").exists() else []


def charge(order):
    time.sleep(JOB_SECONDS)  # the call to the payment provider
    if str(order) not in (_seen if BUG == "memory" else charged()):
        _seen.add(str(order))
        with Path("ledger").open("a") as file:
            file.write(f"{order}\n")
