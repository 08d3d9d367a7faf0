"""Runs a program on one broker and records everything that its clients receive.

After each operation, the runner waits for the broker to become quiet, without sleeping. It sends a
barrier request on every channel and reads the counts of every queue, until two consecutive rounds
show no change. Everything received until then is attributed to that operation.

A record is a list of observations: one per operation, one per connection that is closed at the end,
and one for the final state. An observation has a list of events per channel ("0.1"), a list of
deliveries per channel and queue ("0.1 from ~q"), the confirms, the cancelled consumers, and the
queues whose counts changed.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from ...wire.as_json import Json
from .channel_view import ChannelView
from .client import Client, wait_for
from .observer import Counts, Observer
from .program import Operation, Program, Symbols

MAX_ROUNDS = 60
DROP_DELAY = 0.03
"""Seconds to let the server notice a closed socket before the next request."""


class WaitLimits(NamedTuple):
    """Limits on how long to wait for the broker to become quiet."""

    rounds: int = 2
    """The number of consecutive rounds that must show no change."""
    pause: float = 0.0
    """Seconds between rounds."""
    timeout: float = 5.0
    """Seconds to wait for a reply."""


def execute(program: Program, observer: Observer, prefix: str, limits: WaitLimits) -> list[Json]:
    """Run a program on the observer's broker, clean up, and return the record.

    Raises:
        CannotConnect: The broker is unreachable.
        ValueError: An operation cannot be sent.
    """
    run = _Run(program, observer, prefix, limits)
    try:
        return run.record()
    finally:
        run.clean()


class _Run:
    def __init__(
        self, program: Program, observer: Observer, prefix: str, limits: WaitLimits
    ) -> None:
        self.program = program
        self.observer = observer
        self.limits = limits
        address = observer.address
        self.symbols = Symbols(prefix, address.user, address.vhost)
        number = 1 + max((each.connection for each in program.operations), default=0)
        self.clients = [Client(address, self.symbols) for _ in range(number)]
        self.quorum = program.uses_quorum()
        self.queues: dict[str, str] = {}
        """The queues that may currently exist: real names by symbol."""
        self.declared: set[str] = set()
        """The real names of all queues that may have existed at any point."""
        self.counts: Counts = {}
        """The latest queue counts, by real name."""
        self.recorded: Counts = {}
        """The queue counts last written to the record, by symbol."""

    def record(self) -> list[Json]:
        found = [self._operation(each) for each in self.program.operations]
        found += [self._close(client) for client in self.clients]
        return [*found, self._final_state()]

    # -- Operations

    def _operation(self, operation: Operation) -> Json:
        client = self.clients[operation.connection]
        if operation.method == "pause":
            time.sleep(operation.times / 1000)
        else:
            if operation.method == "queue.declare" and not operation.arguments.get("passive"):
                self._track_queue(str(operation.arguments.get("queue", "")))
            if operation.method in {"connection.close", "connection.drop"}:
                self._close_channels(client)
            if not client.perform(operation):
                return {"left out": True}
        if operation.more:
            return {}
        self._settle(DROP_DELAY if operation.method == "connection.drop" else 0.0)
        return self._observation()

    def _track_queue(self, symbol: str) -> None:
        if symbol and not symbol.startswith("amq."):
            self.queues[symbol] = self.symbols.actual(symbol)
            self.declared.add(self.queues[symbol])

    def _settle(self, pause: float = 0.0) -> None:
        quiet = 0
        wait_for(self.clients, self.limits.timeout)
        pause = max(pause, self.limits.pause)
        for _ in range(MAX_ROUNDS):
            if quiet >= self.limits.rounds:
                return
            if pause:
                time.sleep(pause)
            quiet = 0 if self._poll() else quiet + 1

    def _poll(self) -> bool:
        """Poll all channels and queues once, and return whether anything changed."""
        events = sum(each.events for each in self.clients)
        if self.quorum:
            self.observer.settle_quorum()
        for client in self.clients:
            client.send_barriers()
        wait_for(self.clients, self.limits.timeout)
        counts = self.observer.counts(self.queues.values(), self.clients)
        changed = counts != self.counts or events != sum(each.events for each in self.clients)
        self.counts = counts
        return changed

    # -- Observations

    def _observation(self) -> Json:
        found: Json = {}
        for number, client in enumerate(self.clients):
            for channel, view in sorted(client.channels.items()):
                self._observe(found, f"{number}.{channel}", view, client.ended)
            client.ended = False
        changes = self._changed_counts()
        if changes:
            found["queues"] = changes
        return found

    def _observe(self, found: Json, where: str, view: ChannelView, ended: bool) -> None:
        deliveries = view.take_deliveries()
        if ended:  # the channels may have received each other's requeued messages while closing
            deliveries.clear()
        events = [self.symbols.symbolic(each.event) for each in view.arrivals]
        cancelled = [each for each in events if each["method"] == "basic.cancel"]
        replies = [each for each in events if each["method"] != "basic.cancel"]
        for reply in replies:
            if reply["method"] == "queue.declare-ok" and reply["queue"].startswith("<"):
                self._track_queue(reply["queue"])
        if replies:
            found[where] = replies
        if cancelled:
            found[f"{where} cancelled"] = sorted(each["consumer_tag"] for each in cancelled)
        for queue, each in deliveries.items():
            found[f"{where} from {queue}"] = self.symbols.symbolic(each)
        for name, tags in (("acked", view.acked), ("nacked", view.nacked)):
            if tags:
                found[f"{where} {name}"] = sorted(tags)
        view.arrivals, view.acked, view.nacked = [], [], []

    def _changed_counts(self) -> dict[str, Json]:
        """Return the queues whose counts changed since they were last recorded."""
        changes: dict[str, Json] = {}
        for symbol, name in sorted(self.queues.items()):
            if name not in self.counts:
                continue  # discovered after the queues were counted
            counts = self.counts[name]
            if symbol not in self.recorded or self.recorded[symbol] != counts:
                changes[symbol] = "none" if counts is None else list(counts)
            self.recorded[symbol] = counts
            if counts is None:
                del self.queues[symbol], self.recorded[symbol]
        return changes

    # -- Cleanup

    def _close(self, client: Client) -> Json:
        if client.connection is None:
            return {}
        self._close_channels(client)
        client.close()
        self._settle()
        return self._observation()

    def _close_channels(self, client: Client) -> None:
        """Close the channels one at a time if the order of closing affects the result."""
        for number in client.competing_channels():
            if client.channels[number].open:
                client.close_channel(number)
                self._settle()

    def _final_state(self) -> Json:
        found: Json = {}
        for symbol, name in sorted(self.queues.items()):
            found[f"left in {symbol}"] = self.symbols.symbolic(list(self.observer.drain(name)))
        exchanges = self.program.names("exchange")
        existing = [each for each in exchanges if self.observer.exists(self.symbols.actual(each))]
        if existing:
            found["exchanges"] = existing
        return found

    def clean(self) -> None:
        for client in self.clients:
            client.close()
        wait_for(self.clients, self.limits.timeout)
        exchanges = self.symbols.actual(self.program.names("exchange"))
        self.observer.clean(sorted(self.declared), exchanges)
