"""Base test class for topology stores that add entries atomically."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from minibroker_client.remote.driver import CountingTopologyStore

__all__ = ["TopologyContract"]

type OpenDriver = Callable[..., Any]
"""The type of each backend's fixture that opens drivers in one namespace."""


class TopologyContract:
    """Topology store tests. Subclasses require an `open_driver` fixture."""

    def test_the_first_entry_for_a_key_wins(self, open_driver: OpenDriver) -> None:
        one, other = open_driver().topology, open_driver().topology
        assert one.add("k", "first é") == "first é"
        assert other.add("k", "second") == "first é"
        assert one.load() == other.load() == {"k": "first é"}

    def test_concurrent_adds_of_one_key_all_return_the_same_value(
        self, open_driver: OpenDriver
    ) -> None:
        topology = [open_driver().topology for _ in range(4)]
        results: list[str] = []
        start = threading.Barrier(4)

        def add(index: int) -> None:
            start.wait(10)
            results.append(topology[index].add("k", str(index)))

        threads = [threading.Thread(target=add, args=(index,)) for index in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)
        assert results == [topology[0].load()["k"]] * 4

    def test_the_version_changes_only_when_another_client_changes_entries(
        self, open_driver: OpenDriver
    ) -> None:
        one, other = open_driver().topology, open_driver().topology
        versions = [other.version()]
        one.add("k", "v")
        versions.append(other.version())
        one.add("k", "again")
        assert other.version() == versions[-1]
        one.remove(["k", "not there"])
        versions.append(other.version())
        assert len(set(versions)) == 3
        assert other.load() == {}

    def test_a_counting_store_predicts_its_next_version(self, open_driver: OpenDriver) -> None:
        topology = open_driver().topology
        topology.add("first", "")  # the counter may start at any value
        for change in (lambda: topology.add("k", "v"), lambda: topology.remove(["k"])):
            before = topology.version()
            change()
            if isinstance(topology, CountingTopologyStore):
                assert topology.next_version(before) == topology.version()
            assert topology.version() != before
