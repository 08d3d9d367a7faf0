"""The worker's API as a type checker sees it."""

import json
import subprocess
import sys

import pytest

PROGRAM = """
from typing import assert_type
from minibroker_client import JobClient, Worker, aio

class Order: ...

async def main(rpc: JobClient, async_rpc: aio.JobClient) -> None:
    assert_type(rpc.call("q", 1, result_type=Order, timeout=1, priority=1), Order)
    assert_type(await async_rpc.call("q", 1, result_type=list[Order]), list[Order])
    rpc.call("q", 1, result_type=Order | None, compression="lz4").anything
    Worker("memory://", concurrency=8, heartbeat=10)
    Worker("memory://", concurency=8)  # error
    aio.Worker("memory://", heartbeat="10")  # error
    JobClient("memory://", acept=["json"])  # error
    rpc.call("q", 1, timout=1)  # error
"""


@pytest.mark.full
def test_pyright_infers_results_and_reports_misspelled_options(tmp_path):
    pytest.importorskip("pyright")
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    found = {
        each["range"]["start"]["line"] for each in json.loads(done.stdout)["generalDiagnostics"]
    }
    assert found == {n for n, line in enumerate(PROGRAM.split("\n")) if line.endswith("# error")}
