"""An application's processes are found, killed and started again on every operating system."""

from __future__ import annotations

import subprocess
import sys

import pytest

from minibroker.testing import TestBroker

from ..support.order_service import COMMAND, charged
from ..support.platforms import WINDOWS
from ..support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.integration


def test_a_fault_kills_an_application_behind_a_wrapper_and_starts_it_again(tmp_path):
    wrapper = [sys.executable, "-c", "import subprocess, sys; subprocess.run(sys.argv[1:])"]
    line = [*wrapper, *COMMAND, "memory"]
    with TestBroker() as broker, broker.consumers() as run:
        command = subprocess.list2cmdline(line) if WINDOWS else line
        process = run.process(command, cwd=tmp_path, timeout=TIMEOUT)
        broker.faults.after(ack=1).lose_ack().crash_consumer()
        broker.connect().channel().publish("", "orders", b"7")
        wait_until(lambda: charged(tmp_path) == ["7", "7"])
        broker.settle(TIMEOUT)
        assert process.output.split() == ["consuming", "consuming"]
        process.kill()
        assert not broker.vhosts["/"].queues["orders"].consumers
