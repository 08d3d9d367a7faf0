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

HEAVY = {
    "email", "importlib.metadata", "minibroker.management", "minibroker.server",
    "minibroker.testing", "regex",
}  # fmt: skip
NETWORK = {"asyncio", "ssl"}
BROKER = {"minibroker.broker", "minibroker.storage"}
PUT = """
from minibroker_client import Connection
with Connection(sys.argv[1]) as connection:
    connection.SimpleQueue("jobs").put({"id": 1})
"""
SEND = "from minibroker_client import JobClient; JobClient(sys.argv[1]).send('jobs', 1)"
PROGRAMS = {
    "Broker": ("from minibroker import Broker; Broker()", "memory", 330, NETWORK),
    "put on memory": (PUT, "memory", 470, NETWORK),
    "put on file": (PUT, "file", 550, NETWORK),
    "put on amqp": (PUT, "amqp", 370, BROKER | {"asyncio"}),
    "send on file": (SEND, "file", 610, NETWORK),
    "send on amqp": (SEND, "amqp", 520, BROKER),
}
"""Each program, its URL scheme, a coarse limit on its modules, and further packages to avoid."""


def modules_after(program: str, *arguments: str) -> set[str]:
    """Return the modules that a program imports after interpreter startup."""
    source = f"import sys; before = set(sys.modules)\n{program}\nprint(*set(sys.modules) - before)"
    command = [sys.executable, "-c", source, *arguments]
    return set(subprocess.check_output(command, text=True, timeout=120).split())


@pytest.mark.integration
@pytest.mark.parametrize("name", PROGRAMS)
def test_short_program_imports_nothing_heavy(name: str, tmp_path: Path) -> None:
    program, scheme, limit, unused = PROGRAMS[name]
    with Broker() as broker:
        urls = {"memory": "memory://", "file": tmp_path.as_uri(), "amqp": broker.listen().url}
        modules = modules_after(program, urls[scheme])
    assert modules & (HEAVY | unused) == set()
    assert len(modules) <= limit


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
def test_directory_lock_does_not_import_the_broker() -> None:
    program = "import minibroker.storage.segments.lock"
    assert modules_after(program) & {"minibroker.broker", "minibroker.model"} == set()


def test_broker_and_log_have_the_same_default_segment_size() -> None:
    assert SEGMENT_SIZE == log.SEGMENT_SIZE


def test_precomputed_hash_is_that_of_the_guest_password() -> None:
    assert hash_password(GUEST, bytes(SALT_SIZE)) == DUMMY_HASH
