from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.driver import DriverError

from ..topology_contract import TopologyContract

if TYPE_CHECKING:
    from .conftest import OpenDriver


class TestTopologyInMongoDB(TopologyContract):
    """The topology contract, on MongoDB."""


def test_a_key_may_exceed_the_index_key_limit(open_driver: OpenDriver) -> None:
    key = "é" * 3000
    open_driver().topology.add(key, "v")
    topology = open_driver().topology
    assert topology.load() == {key: "v"}
    topology.remove([key])
    assert topology.load() == {}


def test_add_retries_if_the_existing_entry_was_just_removed(
    open_driver: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = open_driver().topology, open_driver().topology
    one.add("k", "old")
    collection: Any = other._collection  # type: ignore[attr-defined]  # MongoDB's own
    find = collection.find

    def removed_first(*arguments: Any, **named: Any) -> Any:
        monkeypatch.undo()
        one.remove(["k"])
        return find(*arguments, **named)

    monkeypatch.setattr(collection, "find", removed_first)
    assert other.add("k", "new") == "new"
    assert one.load() == {"k": "new"}


def test_a_closed_client_raises_driver_error(open_driver: OpenDriver) -> None:
    driver = open_driver()
    driver.close()
    for attempt in (driver.topology.load, lambda: driver.topology.add("k", "v")):
        with pytest.raises(DriverError, match="^MongoDB: "):
            attempt()


def test_the_version_changes_even_if_a_client_failed_before_counting_its_change(
    open_driver: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = open_driver().topology, open_driver().topology
    monkeypatch.setattr(one, "_bump_version", lambda *_: None)
    for change in (lambda: one.add("k", "v"), lambda: one.remove(["k"])):
        before = other.version()
        change()
        assert other.version() != before
