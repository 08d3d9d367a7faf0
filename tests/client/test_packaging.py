"""Package extras, and the PyInstaller hooks for dynamically imported modules."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

import minibroker_client.__pyinstaller as hooks
from minibroker_client import transport

from ..support.hanging import disable_watchdog

PROJECT = Path(__file__).parents[2]
BUNDLED = {
    "PyInstaller",
    "lz4",
    "minibroker",
    "minibroker_client",
    "msgpack",
    "redis",
    "regex",
    "sortedcontainers",
}
"""The required packages and one driver. Analysing all installed packages would take minutes."""
PROGRAM = """
from minibroker import Broker
from minibroker_client import Connection, JobClient, Worker, aio

SHARED = "file:shared?shared=true&connect_timeout=60"

async def declare(url):
    async with aio.connect(url) as connection:
        await (await connection.channel()).declare_queue("awaited")

worker = Worker("memory://", processes=1)

@worker.handler("square")
def square(number):
    return number * number

if __name__ == "__main__":
    with Broker() as broker, broker.listen() as server:
        broker.set_policy("p", "^q[[:digit:]]+$", {"max-length": 1})  # imports the regex package
        for url in (broker, "memory://", "file:queues", SHARED, server.url, server.native_url):
            with Connection(url) as connection:
                for serializer in ("json", "msgpack"):
                    connection.SimpleQueue("q").put([1], serializer=serializer, compression="lz4")
                    assert connection.SimpleQueue("q").get(timeout=5).payload == [1]
            if url != "memory://":
                import asyncio
                asyncio.run(declare(url))
    from minibroker.shared import stop_if_idle
    stop_if_idle("shared")
    with worker, JobClient("memory://") as rpc:
        assert rpc.call("square", 7) == 49
    print("works")
"""


def test_the_package_registers_its_pyinstaller_hooks() -> None:
    points = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"][
        "entry-points"
    ]
    module, _, function = points["pyinstaller40"]["hook-dirs"].partition(":")
    assert getattr(sys.modules[module], function)() == hooks.hook_directories()
    assert list(Path(hooks.hook_directories()[0]).glob("hook-minibroker_client.py"))


def test_the_hook_omits_the_layers_above_the_broker():
    """They import the test kit, which would add pytest and every driver to a frozen program."""
    settings = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
    layers = settings["tool"]["importlinter"]["contracts"][0]["layers"]
    above = set(" | ".join(layers[1 : layers.index("broker")]).split(" | ")) - {"testcontainers"}
    hook = Path(hooks.hook_directories()[0], "hook-minibroker.py").read_text(encoding="utf-8")
    omitted = re.search(r"DEVELOPMENT_PACKAGES = frozenset\((.*?)\)", hook, re.DOTALL)[1]
    assert set(re.findall(r"\w+", omitted)) == above


def test_a_missing_module_error_lists_the_available_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    modules = {**transport._MODULES, "amqp": "minibroker_client.transport.left_out"}
    monkeypatch.setattr(transport, "_MODULES", modules)
    with pytest.raises(ImportError, match=r"amqp:// requires .*left_out.*available: .*memory://"):
        transport.get_transport("amqp")


@pytest.mark.full
def test_a_frozen_program_reaches_every_broker(tmp_path: Path) -> None:
    pytest.importorskip("PyInstaller")
    disable_watchdog()  # the build takes 30 seconds, or more on a busy machine
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    environment = {**os.environ, "PYTHONPATH": f"{PROJECT}:{PROJECT}/client"}
    omitted = packages_distributions().keys() - BUNDLED - sys.stdlib_module_names
    subprocess.run(
        [sys.executable, "-m", "PyInstaller", "--noconfirm", "--log-level=ERROR",
         *(f"--exclude-module={name}" for name in omitted if name.isidentifier()),
         f"--additional-hooks-dir={hooks.hook_directories()[0]}", program],
        check=True, cwd=tmp_path, env=environment, timeout=900,
    )  # fmt: skip
    frozen = tmp_path / "dist" / "program" / "program"
    del environment["PYTHONPATH"]
    ran = subprocess.run(
        [frozen], check=False, cwd=tmp_path, env=environment, capture_output=True, text=True,
        timeout=120,
    )  # fmt: skip
    assert ran.stdout == "works\n", ran.stderr


FOR_DEVELOPERS = {"bench", "dev", "docs", "interop", "test"}


def test_the_all_extra_includes_every_driver_and_format() -> None:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    [named] = extras["all"]
    included = set(re.findall(r"\w+", named)) - {"minibroker"}
    assert included == extras.keys() - FOR_DEVELOPERS - {"all", "speed"}
