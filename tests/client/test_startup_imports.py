"""Short programs do not import the modules that are slow to load and that they do not use."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.broker.broker import SEGMENT_SIZE
from minibroker.model.passwords import SALT_SIZE, hash_password
from minibroker.model.users import DUMMY_HASH, GUEST
from minibroker.storage.segments import log

NEVER_NEEDED = {
    "importlib.metadata", "regex", "minibroker.common.pattern_syntax", "minibroker.management",
    "minibroker.wire.amqp1.records", "minibroker_client.outbox.buffer",
}  # fmt: skip
UNUSED_FEATURES = {
    "asyncio", "pickle", "tempfile", "uuid", "minibroker.core.contents",
    "minibroker.history", "minibroker.model.explaining", "minibroker.server",
    "minibroker.storage.inspection", "minibroker.wire.amqp1", "minibroker_client.outbox",
}  # fmt: skip
NETWORK = {"hashlib", "socket", "ssl", "minibroker_client.network.protocol.amqp_client"}
PUT = """
from minibroker_client import Connection
with Connection(sys.argv[1]) as connection:
    connection.SimpleQueue("jobs").put({"id": 1})
"""
PROGRAMS = {
    "Broker": (
        "from minibroker import Broker; Broker().add_vhost('other')",
        124,
        NETWORK | {"minibroker.storage", "minibroker_client"},
    ),
    "memory": (PUT, 209, NETWORK | {"minibroker.storage"}),
    "file": (PUT, 250, NETWORK),
    "amqp": (PUT, 131, {"minibroker.broker", "minibroker.model", "minibroker.storage"}),
}
"""Each program, the most MiniBroker modules that it may import, and modules that it must not."""


def modules_after(program: str, *arguments: str) -> set[str]:
    """Return the modules that a program imports after interpreter startup."""
    source = f"import sys; before = set(sys.modules)\n{program}\nprint(*set(sys.modules) - before)"
    command = [sys.executable, "-c", source, *arguments]
    return set(subprocess.check_output(command, text=True, timeout=120).split())


@pytest.mark.integration
@pytest.mark.parametrize("name", PROGRAMS)
def test_program_imports_only_what_it_uses(name: str, tmp_path: Path) -> None:
    program, limit, unused = PROGRAMS[name]
    with Broker() as broker:
        url = broker.listen().url if name == "amqp" else tmp_path.as_uri()
        modules = modules_after(program, "memory://" if name == "memory" else url)
    assert modules & (NEVER_NEEDED | UNUSED_FEATURES | unused) == set()
    assert sum(each.startswith("minibroker") for each in modules) <= limit


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["file", "amqp"])
def test_sending_a_job_loads_neither_the_worker_nor_unused_transports(kind, tmp_path) -> None:
    program = "from minibroker_client import JobClient\nJobClient(sys.argv[1]).send('jobs', 1)"
    unused = {
        "email", "minibroker_client.backends.core", "minibroker_client.network.shared_directory",
        "minibroker_client.workers.job", "minibroker_client.workers.worker",
        "minibroker_client.network.protocol.channel" if kind == "file"
        else "minibroker.model.queues",
    }  # fmt: skip
    unused |= {"asyncio", "minibroker_client.aio", "ssl"} if kind == "file" else set()
    with Broker() as broker:
        url = broker.listen().url if kind == "amqp" else tmp_path.as_uri()
        assert modules_after(program, url) & (NEVER_NEEDED | unused) == set()


@pytest.mark.integration
def test_type_hints_from_modules_that_are_not_imported_yet_resolve() -> None:
    program = """
import typing, minibroker
typing.get_type_hints(minibroker.Broker.__init__)
typing.get_type_hints(minibroker.Broker.read_snapshot)
"""
    assert "minibroker.storage.journal.snapshots" in modules_after(program)


@pytest.mark.integration
def test_json_supports_uuids_before_and_after_the_module_is_imported() -> None:
    program = """
from minibroker_client.serialization import typed_json
text = '{"__type__": "uuid", "__value__": {"hex": "%032x"}}' % 7
assert typed_json.encode(typed_json.decode(text)) == text
"""
    assert "uuid" in modules_after(program)


@pytest.mark.integration
def test_server_imports_optional_features_before_it_accepts_clients() -> None:
    program = "from minibroker import Broker\nwith Broker() as broker: broker.listen()"
    needed = {"minibroker.core.contents", "minibroker.storage.journal.journal_records"}
    assert needed <= modules_after(program)


@pytest.mark.integration
def test_exit_handler_can_use_a_data_directory_that_is_opened_later(tmp_path: Path) -> None:
    program = """
import atexit
from minibroker import Broker
atexit.register(lambda: broker.add_vhost("late"))
broker = Broker(data=sys.argv[1])
"""
    modules_after(program, str(tmp_path))
    with Broker(data=tmp_path) as broker:
        assert "late" in broker.vhosts


@pytest.mark.integration
def test_native_protocol_client_does_not_import_the_broker() -> None:
    program = "import minibroker_client.connection, minibroker_client.network.native"
    unused = {"asyncio", "minibroker.broker", "minibroker.model", "minibroker.storage.journal"}
    assert modules_after(program) & (NEVER_NEEDED | unused) == set()


@pytest.mark.integration
def test_shared_broker_process_imports_neither_amqp_1_nor_mqtt() -> None:
    program = "import minibroker.broker.on_demand"
    unused = {"minibroker.server.amqp1", "minibroker.server.mqtt"}
    assert modules_after(program) & (NEVER_NEEDED | unused) == set()


@pytest.mark.integration
def test_directory_lock_does_not_import_the_broker() -> None:
    program = "import minibroker.storage.segments.lock"
    assert modules_after(program) & {"dataclasses", "logging", "minibroker.model"} == set()


def test_broker_and_log_have_the_same_default_segment_size() -> None:
    assert SEGMENT_SIZE == log.SEGMENT_SIZE


def test_precomputed_hash_is_that_of_the_guest_password() -> None:
    assert hash_password(GUEST, bytes(SALT_SIZE)) == DUMMY_HASH
