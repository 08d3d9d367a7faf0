"""The running jobs that report their progress and can be cancelled. Requires the broker lock."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..errors import PreconditionFailed
from .eviction import settle_for_consumer
from .queues import Entry

if TYPE_CHECKING:
    from .channel import Channel
    from .vhost import VHost


@dataclass(slots=True, eq=False)
class Runner:
    """The channel on which a worker receives one queue's jobs. A run is an unacked delivery."""

    channel: Channel
    queue: str
    progress: dict[int, str] = field(default_factory=dict)
    """The JSON text that each run has last reported, by delivery tag."""

    def run(self, tag: int) -> Entry | None:
        """Return the delivery with a tag, unless it is settled or cancelled."""
        entry = self.channel._unacked.get(tag)
        return entry if entry is not None and entry.queue.name == self.queue else None

    def report(self, lines: str) -> list[int]:
        """Record the progress of runs, and return the tags of the cancelled ones."""
        known = self.progress | parse_report(lines)
        self.progress = {tag: text for tag, text in known.items() if tag in self.channel._unacked}
        return list(self.channel._evicted)


def find_runner(vhost: VHost, name: str, queue: str) -> Runner | None:
    """Return a queue's runner, or `None` if its channel is closed."""
    runner = vhost.runners.get(name)
    return runner if runner is not None and runner.queue == queue else None


def parse_report(lines: str) -> dict[int, str]:
    """Return the progress in a `report` request by delivery tag, or raise `PreconditionFailed`."""
    try:
        return {int(tag): text for tag, text in (each.split(" ", 1) for each in lines.splitlines())}
    except ValueError:
        raise PreconditionFailed(f"invalid progress report {lines!r:.100}") from None


def progress_of(entry: Entry) -> str | None:
    """Return the JSON text that an unacked entry's handler has last reported."""
    runners = entry.queue.vhost.runners.values()
    return next((it.progress.get(entry.tag) for it in runners if it.run(entry.tag) is entry), None)


def cancel_runs(vhost: VHost, queue: str, is_selected: Callable[[Entry], bool]) -> int:
    """Ack the selected ones of a queue's cancellable deliveries, and return their number."""
    runs = [
        (runner.channel, entry)
        for runner in vhost.runners.values()
        if runner.queue == queue
        for entry in filter(None, map(runner.run, runner.channel._unacked))
        if is_selected(entry)
    ]
    for channel, entry in runs:  # the handler keeps its slot until it notices
        settle_for_consumer(channel, entry, "ack", keeps_prefetch=True)
    return len(runs)
