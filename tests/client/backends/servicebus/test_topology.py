from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.backends.servicebus import topology_log
from minibroker_client.backends.servicebus.topology_log import Record, needed_records, replay
from minibroker_client.remote.driver import DriverError

from .conftest import raiser

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

KEYS = st.sampled_from("abc")
CHANGES = st.one_of(
    st.tuples(KEYS, st.sampled_from("12")),
    st.lists(KEYS, min_size=1, max_size=2).map(tuple).map(lambda keys: (None, keys)),
)


@given(st.lists(CHANGES, max_size=12), st.data())
def test_the_needed_records_give_the_same_topology_with_any_extra_copies(
    changes: list[tuple[Any, Any]], data: st.DataObject
) -> None:
    records = [
        Record(sandbox, None, removed=value) if key is None else Record(sandbox, key, value)
        for sandbox, (key, value) in enumerate(changes, 1)
    ]
    needed = needed_records(records)
    some = data.draw(st.lists(st.sampled_from(records))) if records else []
    assert replay(needed) == replay(records) == replay([*some, *needed])
    assert len(needed) <= 6


def test_entries_are_visible_to_all_clients_and_the_first_for_a_key_wins(sandbox: Sandbox) -> None:
    first, second = sandbox.driver(), sandbox.driver()
    assert first.topology.add("k", "1") == "1"
    assert second.topology.add("k", "2") == "1"
    assert first.topology.load() == second.topology.load() == {"k": "1"}
    before = first.topology.version()
    assert first.topology.version() == before
    second.topology.remove(["k", "nothing"])
    second.topology.remove(["nothing"])
    assert first.topology.version() != before
    assert first.topology.load() == second.topology.load() == {}
    assert second.topology.add("k", "2") == "2"
    assert first.topology.add("k", "3") == "2"


def test_the_first_in_the_log_wins_a_concurrent_add(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = sandbox.driver(), sandbox.driver()
    read = second.topology._read
    reads: list[None] = []

    def late_read() -> None:
        reads.append(None)
        read()
        if len(reads) == 1:
            first.topology.add("k", "1")

    monkeypatch.setattr(second.topology, "_read", late_read)
    assert second.topology.add("k", "2") == "1"


def test_a_sent_record_that_never_appears_is_an_error(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver.topology, "_read", lambda: None)
    monkeypatch.setattr(topology_log, "READ_BACK_TIMEOUT", 0.01)
    with pytest.raises(DriverError, match="did not appear"):
        driver.topology.add("k", "1")


def topology_records(sandbox: Sandbox) -> list[Any]:
    """Return the records in the topology queue."""
    found: list[Any] = sandbox.sdk_receiver("minibroker-facts").peek_messages(250)
    return found


def test_compaction_shortens_the_log_and_preserves_the_topology(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology_log, "COMPACTION_THRESHOLD", 5)
    driver, other = sandbox.driver(), sandbox.driver()
    driver.topology.add("stays", "1")
    for number in range(8):
        driver.topology.add(f"k{number}", "1")
    driver.topology.remove([f"k{number}" for number in range(8)])
    other.topology.version()
    assert len(topology_records(sandbox)) == 10
    assert driver.topology.load() == {"stays": "1"}
    assert (
        len(topology_records(sandbox)) == 2
    )  # a removal record stays while its entry's record does
    assert (
        driver.topology.load()
        == {"stays": "1"}
        == other.topology.load()
        == sandbox.driver().topology.load()
    )
    driver.topology.remove(["stays"])
    assert other.topology.load() == sandbox.driver().topology.load() == {}


def test_concurrent_compaction_loses_nothing(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology_log, "COMPACTION_BATCH_SIZE", 4)
    first, second = sandbox.driver(), sandbox.driver()
    for number in range(6):
        first.topology.add(f"k{number}", str(number))
    first.topology.remove(["k0", "k5"])
    second.topology.add("k0", "again")
    expected = {**{f"k{number}": str(number) for number in range(1, 5)}, "k0": "again"}
    for _ in range(4):
        first.topology.compact()
        second.topology.compact()
        assert (
            first.topology.load()
            == second.topology.load()
            == sandbox.driver().topology.load()
            == expected
        )
    assert len(topology_records(sandbox)) <= 6


def expire_records(sandbox: Sandbox, of: int = 250) -> None:
    """Dead-letter the records in the topology queue, as if their TTL had expired."""
    with sandbox.sdk_receiver("minibroker-facts", max_wait_time=1) as receiver:
        left = min(of, len(topology_records(sandbox)))
        while left:
            for message in receiver.receive_messages(left, 5):
                receiver.dead_letter_message(message, reason="TTLExpiredException")
                left -= 1


def test_readers_keep_declarations_from_expiring(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = sandbox.driver()
    driver.topology.add("k", "1")
    driver.topology.add("gone", "1")
    driver.topology.remove(["gone"])
    assert len(topology_records(sandbox)) == 3
    driver.topology.version()
    assert len(topology_records(sandbox)) == 3  # the records are still recent
    monkeypatch.setattr(topology_log, "RESEND_AGE", -1)
    driver.topology.version()
    monkeypatch.undo()
    expire_records(sandbox, 3)
    assert driver.topology.load() == sandbox.driver().topology.load() == {"k": "1"}


def test_expired_declarations_are_restored(sandbox: Sandbox) -> None:
    driver = sandbox.driver()
    for key in "abc":
        driver.topology.add(key, key)
    driver.topology.remove(["b"])
    expire_records(sandbox)
    assert topology_records(sandbox) == []
    assert sandbox.driver().topology.load() == {"a": "a", "c": "c"}
    dead = sandbox.sdk_receiver("minibroker-facts", sub_queue="deadletter")
    assert dead.peek_messages(9) == []
    assert sandbox.driver().topology.load() == {"a": "a", "c": "c"}


def test_a_client_without_the_send_right_can_load_the_topology(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    sandbox.driver().topology.add("k", "1")
    drivers = [sandbox.driver() for _ in range(2)]
    monkeypatch.setattr(topology_log, "RESEND_AGE", -1)
    for driver in drivers:
        monkeypatch.setattr(driver.topology, "_send", raiser(DriverError("Send claim is required")))
        assert driver.topology.load() == {"k": "1"}
        expire_records(sandbox)


def test_foreign_messages_in_the_topology_queue_are_ignored(sandbox: Sandbox) -> None:
    bus = pytest.importorskip("azure.servicebus")
    texts = ["{", "[]", "{}", '{"remove": 1}']
    sandbox.send(*map(bus.ServiceBusMessage, texts), queue="minibroker-facts")
    driver = sandbox.driver()
    assert driver.topology.load() == {}
    driver.topology.add("k", "1")
    assert sandbox.driver().topology.load() == {"k": "1"}


def test_an_oversized_entry_is_an_error(driver: ServiceBusDriver) -> None:
    with pytest.raises(DriverError, match="was rejected"):
        driver.topology.add("k", "x" * 300_000)


def test_a_missing_topology_queue_gives_an_error_with_advice(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    driver = dedicated_sandbox(queues=["other"]).driver()
    for call in (driver.topology.version, lambda: driver.topology.add("k", "1")):
        with pytest.raises(DriverError, match=r"minibroker-facts.*create=False"):
            call()
