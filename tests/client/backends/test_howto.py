"""The examples in `docs/backends/writing-a-transport.md` work.

The contract suite also runs its driver.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker_client import Connection
from minibroker_client.transport import GROUP, register

from ...docs.manual import example
from .namespaces import HOWTO

ROOT = HOWTO.parents[2]
BLOCKS = re.findall(
    r"^```python\n(.*?)^```$", HOWTO.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE
)


@pytest.fixture
def module(tmp_path: Path) -> Path:
    """Write `howto_sqlite.py`, and return its directory."""
    (tmp_path / "howto_sqlite.py").write_text(BLOCKS[0], encoding="utf-8")
    return tmp_path


def test_the_driver_is_short() -> None:
    assert len(BLOCKS[0].splitlines()) < 150


def test_the_usage_example_works(module: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(module)
    code = BLOCKS[1].replace("/tmp/queues.db", f"{module.as_posix()}/queues.db")
    exec(compile(code, str(HOWTO), "exec"), {"__name__": "__main__"})


def test_the_entry_point_loads_the_driver(module: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(module)
    project = tomllib.loads(example("docs/backends/writing-a-transport.md", "entry-points"))
    target = project["project"]["entry-points"][GROUP]["sqlite"]
    assert EntryPoint("sqlite", target, GROUP).load().transport


def test_the_wrapping_transport_logs_declarations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "howto_logged.py").write_text(BLOCKS[2], encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    register("logged", "howto_logged")
    caplog.set_level("INFO", "declared")
    with Broker() as broker, broker.listen() as server:
        connection = Connection(server.url.replace("amqp://", "logged://"))
        connection.SimpleQueue("jobs").put("work")
        connection.close()
    assert "QueueDeclareOk(queue='jobs', message_count=0, consumer_count=0)" in caplog.text


@pytest.mark.integration
def test_the_contract_command_passes_with_the_example_driver(module):
    run_contract_tests(module)


def run_contract_tests(module: Path) -> None:
    """Run the page's command on the `howto_sqlite.py` in a directory."""
    if os.name != "posix":
        pytest.skip("the command is for a POSIX shell")
    [command] = re.findall(r"```console\n\$ (.*?)```", HOWTO.read_text(encoding="utf-8"), re.DOTALL)
    variables = {
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join([str(module), os.environ.get("PYTHONPATH", "")]),
        "PYTEST_ADDOPTS": "-p no:cacheprovider",
        "TMPDIR": str(module),
    }
    done = subprocess.run(
        ["sh", "-c", command], cwd=ROOT, env={**os.environ, **variables}, timeout=120,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"\d\d passed", done.stdout)
