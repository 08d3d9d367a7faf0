"""The topology log and the registry in a namespace whose queues are all partitioned."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from minibroker_client.backends.servicebus import partitions, topology_log
from minibroker_client.backends.servicebus.receiver import Receiver
from minibroker_client.remote.driver import DriverError

from ....support.servers.backends import ServiceBusServer
from ....support.waiting import wait_until
from .. import conformance, test_conformance
from ..topology_contract import TopologyContract
from .conftest import Sandbox, raiser

FACTS, CLIENTS = "minibroker-facts", "minibroker-clients"
RELEASED_LOG = [
    {"add": "first", "value": "1"},
    {"add": "again", "value": "old"},
    {"add": "gone", "value": "1"},
    {"remove": ["again"]},
    {"add": "again", "value": "new"},
    {"remove": ["gone"]},
    {"add": "last", "value": "1"},
    {"add": "last", "value": "conflict"},
    {"add": "last", "value": "conflict"},
]
RELEASED_TOPOLOGY = {"first": "1", "again": "new", "last": "1"}


@pytest.fixture(scope="module")
def emulator(third_party_server, tmp_path_factory):
    pytest.importorskip("azure.servicebus")
    server = ServiceBusServer(tmp_path_factory.mktemp("partitioned"), partitions=4)
    if server.service:
        pytest.skip("a real namespace cannot be repartitioned")
    with server:
        yield server


@pytest.fixture
def sandbox(emulator):
    with closing(Sandbox(emulator)) as sandbox:
        yield sandbox


@pytest.fixture
def without_partition_keys(monkeypatch):
    """Spread the records over all partitions, where they stay."""
    monkeypatch.setattr(partitions, "PARTITION_KEY", None)
    monkeypatch.setattr(topology_log, "PARTITION_KEY", None)


def send_as_released_client(sandbox, queue, records):
    """Send records without a partition key, each in a later millisecond than the one before."""
    bus = pytest.importorskip("azure.servicebus")
    with sandbox.sdk().get_queue_sender(sandbox.name(queue)) as sender:
        for record in records:
            sender.send_messages(bus.ServiceBusMessage(json.dumps(record)))
            sent = time.time_ns() // 1_000_000
            while time.time_ns() // 1_000_000 == sent:
                pass


def used_partitions(driver):
    return {each.partition for each in driver.topology._peek()}


class TestTopologyContract(TopologyContract):
    @pytest.fixture
    def open_driver(self, sandbox):
        return sandbox.driver


@pytest.mark.full
@pytest.mark.usefixtures("without_partition_keys")
class TestTopologyContractAcrossPartitions(TestTopologyContract):
    # Only one partition orders concurrent records.
    test_concurrent_adds_of_one_key_all_return_the_same_value = None


@pytest.mark.full
@pytest.mark.parametrize("may_send", [True, False])
def test_a_released_clients_records_are_replayed_in_order(sandbox, monkeypatch, may_send):
    send_as_released_client(sandbox, FACTS, RELEASED_LOG)
    driver = sandbox.driver()
    if not may_send:
        monkeypatch.setattr(driver.topology, "_send", raiser(DriverError("no Send claim")))
    assert driver.topology.load() == RELEASED_TOPOLOGY
    assert len(used_partitions(driver)) == (1 if may_send else 4)
    assert sandbox.driver().topology.load() == RELEASED_TOPOLOGY


@pytest.mark.full
def test_a_connected_client_finds_a_released_clients_record_in_any_partition(sandbox):
    driver = sandbox.driver()
    driver.topology.add("own", "1")
    for key in "abcd":
        send_as_released_client(sandbox, FACTS, [{"add": key, "value": "1"}])
        wait_until(lambda key=key: key in driver.topology.load())


@pytest.mark.full
@pytest.mark.usefixtures("without_partition_keys")
def test_a_compaction_is_not_a_loss_for_a_client_that_reads_during_it(sandbox, monkeypatch):
    send_as_released_client(sandbox, FACTS, RELEASED_LOG)
    reader, compactor = sandbox.driver().topology, sandbox.driver().topology
    complete = Receiver.complete
    monkeypatch.setattr(Receiver, "complete", lambda *given: reader.version() and complete(*given))
    compactor.compact()
    assert reader.load() == compactor.load() == RELEASED_TOPOLOGY


@pytest.mark.full
@pytest.mark.usefixtures("without_partition_keys")
@pytest.mark.parametrize("lost", [1, 4])
def test_lost_records_are_detected_in_any_partition(sandbox, driver, lost):
    for key in "abcd":
        driver.topology.add(key, "1")
    receiver = sandbox.driver().namespace.receiver(FACTS)
    assert all(receiver.complete(receiver.take(lost)))
    with pytest.raises(DriverError, match="were lost"):
        driver.topology.version()


def test_a_refresh_needs_few_peeks(driver, monkeypatch):
    for key in "abc":
        driver.topology.add(key, "1")
    receiver = driver.namespace.receiver(FACTS)
    monkeypatch.setattr(receiver, "peek", peek := Mock(wraps=receiver.peek))
    driver.topology.version()
    assert peek.call_count <= 3


@pytest.mark.full
def test_the_latest_registry_record_counts_in_any_partition(sandbox, driver):
    records = [{"client": "released", "value": str(value), "seconds": 60} for value in range(5)]
    send_as_released_client(sandbox, CLIENTS, records)
    for value in "abc":
        driver.registry.register("current", value, 60)
    assert sandbox.driver().registry.load() == {"released": "4", "current": "c"}


@pytest.mark.full
def test_a_registry_partition_that_never_responds_does_not_make_clients_look_dead(
    sandbox, driver, monkeypatch
):
    send_as_released_client(sandbox, CLIENTS, [{"client": "a", "value": "", "seconds": 60}] * 4)
    driver.registry.register("alive", "", 60)
    peek = Receiver.peek
    monkeypatch.setattr(
        Receiver, "peek", lambda *given: [each for each in peek(*given) if not each.partition_key]
    )
    with pytest.raises(DriverError, match="did not respond") as caught:
        driver.registry.load()
    assert caught.type is DriverError  # `RegistryUnavailable` would stop this client's renewals


@pytest.fixture
def backend(emulator, monkeypatch):
    monkeypatch.setattr(conformance, "shared_server", lambda _: emulator)
    with ExitStack() as stack:
        yield conformance.Backend("azureservicebus", stack)


RULES = {name: rule for name, rule in vars(test_conformance).items() if name.startswith("test_")}
test_dead_clients = RULES.pop("test_only_the_exclusive_queues_of_a_dead_client_are_deleted")
TestOtherRules = pytest.mark.full(
    type("TestOtherRules", (), {name: staticmethod(rule) for name, rule in RULES.items()})
)
