from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.driver import DriverError

from ..facts_contract import FactsContract

if TYPE_CHECKING:
    from .conftest import Opened


class TestFactsInMongoDB(FactsContract):
    """Those of the contract."""


def test_a_key_may_be_longer_than_an_index_takes(opened: Opened) -> None:
    key = "é" * 3000
    opened().topology.add(key, "v")
    facts = opened().topology
    assert facts.load() == {key: "v"}
    facts.remove([key])
    assert facts.load() == {}


def test_a_fact_that_was_removed_while_it_was_added_again_is_added(
    opened: Opened, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = opened().topology, opened().topology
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


def test_a_client_that_is_closed_is_a_driver_error(opened: Opened) -> None:
    driver = opened()
    driver.close()
    for attempt in (driver.topology.load, lambda: driver.topology.add("k", "v")):
        with pytest.raises(DriverError, match="^MongoDB: "):
            attempt()


def test_the_version_changes_also_where_a_client_was_cut_off_before_it_counted(
    opened: Opened, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = opened().topology, opened().topology
    monkeypatch.setattr(one, "_changed", lambda *_: None)
    for change in (lambda: one.add("k", "v"), lambda: one.remove(["k"])):
        before = other.version()
        change()
        assert other.version() != before
