"""Base test class for the leases of backends that have fenced acks and strict ordering."""

from __future__ import annotations

import threading
from typing import Any

from minibroker_client.remote.driver import Leased

from .drivers import bodies, put

__all__ = ["LeasesContract"]


class LeasesContract:
    """Lease tests. Subclasses require a `pair` fixture: two drivers with an empty queue `q`."""

    @staticmethod
    def lease(driver: Any, limit: int = 100) -> list[Leased]:
        """Lease the available messages, including messages whose leases have expired."""
        leased: list[Leased] = driver.lease([("q", limit)], 0)
        return leased

    @staticmethod
    def expire_leases(driver: Any) -> None:
        """Expire all of the queue's leases on the server."""
        raise NotImplementedError

    def test_messages_are_leased_in_order_and_only_once(self, pair: Any) -> None:
        one, other = pair
        put(one, b"0", b"1", b"2", b"3")
        assert bodies(self.lease(one, 3)) == [b"0", b"1", b"2"]
        assert bodies(self.lease(other)) == [b"3"]
        assert self.lease(one) == self.lease(other) == []

    def test_a_requeued_message_keeps_its_position(self, pair: Any) -> None:
        one, other = pair
        put(one, *(b"%d" % number for number in range(14)))
        first, second = self.lease(one, 11), self.lease(other, 1)
        one.nack([first[10], first[9], first[2]])
        other.nack(second)
        again = self.lease(one)
        assert bodies(again) == [b"2", b"9", b"10", b"11", b"12", b"13"]
        assert [each.deliveries for each in again] == [1, 1, 1, 1, 0, 0]

    def test_abandon_requeues_only_its_own_leases_in_order(self, pair: Any) -> None:
        one, other = pair
        put(one, b"0", b"1", b"2", b"3")
        kept = self.lease(other, 1)
        self.lease(one, 2)
        one.abandon()
        assert bodies(self.lease(other)) == [b"1", b"2", b"3"]
        assert other.ack(kept) == []

    def test_a_lease_expires_by_the_servers_clock(self, pair: Any) -> None:
        one, other = pair
        put(one, b"0", b"1")
        self.lease(one)
        assert self.lease(other) == []
        self.expire_leases(one)
        again = self.lease(other)
        assert (bodies(again), [each.deliveries for each in again]) == ([b"0", b"1"], [1, 1])

    def test_a_renewed_lease_does_not_expire(self, pair: Any) -> None:
        one, other = pair
        put(one, b"0", b"1")
        first, _ = self.lease(one)
        self.expire_leases(one)
        assert one.renew([first]) == []
        assert bodies(self.lease(other)) == [b"1"]

    def test_a_late_ack_does_not_settle_another_clients_lease(self, pair: Any) -> None:
        one, other = pair
        put(one, b"work")
        late = self.lease(one)
        self.expire_leases(one)
        current = self.lease(other)
        assert one.ack(late) == late
        assert one.renew(late) == late
        one.nack(late)
        assert self.lease(one) == []
        assert other.ack(current) == []
        assert other.ack(current) == current

    def test_the_late_ack_of_a_client_does_not_settle_its_own_next_lease(self, pair: Any) -> None:
        one, _ = pair
        put(one, b"work")
        late = self.lease(one)
        self.expire_leases(one)
        current = self.lease(one)
        assert one.ack(late) == late
        assert one.renew(late) == late
        one.nack(late)
        assert self.lease(one) == []
        assert one.renew(current) == []
        assert one.ack(current) == []

    def test_purge_keeps_leased_messages_and_counts_the_rest(self, pair: Any) -> None:
        one, other = pair
        put(one, *(b"%d" % number for number in range(5)))
        held, back = self.lease(one, 2)
        one.nack([back])
        assert other.size("q") == other.purge("q") == 4
        assert other.size("q") == 0
        self.expire_leases(one)
        assert bodies(self.lease(other)) == [b"0"]
        assert one.ack([held]) == [held]

    def test_threads_get_each_message_exactly_once(self, pair: Any) -> None:
        numbers = [b"%d" % number for number in range(120)]
        put(pair[0], *numbers)
        got: list[bytes] = []
        start = threading.Barrier(4)

        def work(driver: Any, limit: int) -> None:
            start.wait(30)
            while driver.size("q"):
                leased = driver.lease([("q", limit)], 0)
                assert driver.ack(leased) == []
                got.extend(bodies(leased))

        threads = [
            threading.Thread(target=work, args=(pair[index % 2], limit))
            for index, limit in enumerate((1, 5, 9, 1))
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        assert sorted(got) == sorted(numbers)
