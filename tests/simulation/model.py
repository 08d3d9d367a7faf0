"""The reference model: invariants that must hold for any disk, thread and client behaviour.

Each message is a number. `Model.look` runs after every step and compares the queues with their
previous contents: no message appears unless it was sent, none disappears without a reason, and
deliveries come from the head. `Model.restart` does the same after a crash. The contents must then
match the state at one of the batches that could be the last one on disk.
"""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from .topology import RULES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

__all__ = ["Contents", "Intent", "Model", "Sent"]

SLIGHT = 100
"""Milliseconds by which the log's time may be ahead."""


class Contents(NamedTuple):
    """The message numbers in one queue."""

    ready: tuple[int, ...]
    """Ready messages, in delivery order."""
    back: frozenset[int]
    """Ready messages that were delivered before."""
    held: tuple[int, ...]
    """Unacked messages."""
    limit: int | None = None
    """The queue's current length limit."""
    ruled: int | None = None
    """The length limit under the current policies, which the queue may apply slightly later."""


NOTHING = Contents((), frozenset(), ())


@dataclass(slots=True)
class Sent:
    """A message that a client published."""

    persistent: bool
    size: int
    """The body size in bytes."""
    ttl: float | None
    """Milliseconds until the message expires, or until `LATER` releases it."""
    time: float
    """The earliest possible publish time, in terms of `Model.time`."""
    second: float
    """The publish time in scheduler seconds."""


@dataclass(slots=True, eq=False)
class Intent:
    """The changes that a client has requested, which the model therefore permits."""

    comes: set[tuple[str, int]] = field(default_factory=set)
    goes: set[tuple[str, int]] = field(default_factory=set)
    empties: str = ""
    """A queue that is purged or deleted."""
    came: set[tuple[str, int]] = field(default_factory=set)
    """The subset of `adds` that has been observed."""
    batch: int | None = None
    """The log batch that contains the changes, once any of them has been observed."""


class Model:
    """The expected state of one broker across all its restarts."""

    def __init__(self) -> None:
        self.sent: dict[int, Sent] = {}
        self.there: Mapping[str, Contents] = {}
        """The queue contents at the last observation."""
        self.time = 0.0
        """An upper bound on the elapsed milliseconds."""
        self.batches: dict[int, Mapping[str, Contents]] = {0: {}}
        """The queue contents at each batch that may be the last one on disk."""
        self.next_batch = 1
        self.sure = 0
        """The newest batch that is certainly on the disk."""
        self.returned: Counter[tuple[str, int]] = Counter()
        """An upper bound on the number of requeues, by queue and message."""
        self._intents: list[Intent] = []

    # -- while the broker runs

    @contextmanager
    def intent(self, intent: Intent) -> Iterator[Intent]:
        """Permit the intent's changes for the duration of a client call."""
        self._intents.append(intent)
        try:
            yield intent
        finally:
            self._intents.remove(intent)

    def look(self, there: Mapping[str, Contents]) -> None:
        """Assert that all changes since the last observation are permitted."""
        for intent in self._intents:
            came = {(name, n) for name, n in intent.comes if n in _all(there.get(name))}
            went = {(name, n) for name, n in intent.goes if n in _all(self.there.get(name))}
            if came - intent.came or any(n not in _all(there.get(name)) for name, n in went):
                intent.batch = self.next_batch
            intent.came |= came
        self._count_returned(there, self.there)
        wrong = [*self._changes(self.there, there), *_order(self.there, there, self._emptied())]
        self.there = there
        assert not wrong, "; ".join(wrong)

    def batch(self) -> None:
        """Record the last observed state as a log batch."""
        self.batches[self.next_batch] = self.there
        self.next_batch += 1

    def confirmed(self, batch: int) -> None:
        """Record that a batch and all earlier ones are on disk."""
        self.sure = max(self.sure, min(batch, self.next_batch - 1))
        for old in [each for each in self.batches if each < self.sure]:
            del self.batches[old]

    def _count_returned(
        self, there: Mapping[str, Contents], *before: Mapping[str, Contents]
    ) -> None:
        """Count the messages requeued since any of the possible states in `before`."""
        for name, contents in there.items():
            held = {number for each in before for number in each.get(name, NOTHING).held}
            back = (held - set(contents.held)) & contents.back
            self.returned.update((name, number) for number in back)

    def _emptied(self) -> set[str]:
        return {intent.empties for intent in self._intents}

    def _changes(
        self, before: Mapping[str, Contents], after: Mapping[str, Contents], restart: bool = False
    ) -> Iterator[str]:
        emptied = self._emptied()
        for name in {**before, **after}:
            old, new = _all(before.get(name)), _all(after.get(name))
            limits = [each[name].limit for each in (before, after) if name in each]
            ruled = {each[name].ruled for each in (before, after) if name in each}
            if restart and len(ruled) > 1:
                yield f"{name}: limits {ruled}"
            if restart and name in before and name in after:
                handed_out = {*before[name].back, *before[name].held} & set(after[name].ready)
                if handed_out - after[name].back:
                    yield f"{name}: {handed_out - after[name].back} lost `redelivered`"
            if len(new) != len(set(new)):
                yield f"{name}: duplicates in {new}"
            yield from self._came(name, set(new) - set(old), before, after)
            if name in emptied:
                continue
            if name not in after:
                yield f"{name} is gone"
                continue
            gone = set(old) - set(new)
            if restart and RULES[name].forgets:
                gone = {number for number in gone if self.sent[number].persistent}
            all_ever = {
                *old,
                *new,
                *(n for each in self._intents for to, n in each.comes if to == name),
            }
            is_full = any(limit is not None and len(all_ever) > limit for limit in limits)
            if (most := RULES[name].retains) is not None:
                is_full = sum(self.sent[number].size for number in all_ever) > most
            yield from self._went(name, gone, is_full, after)

    def _came(
        self,
        name: str,
        numbers: set[int],
        before: Mapping[str, Contents],
        after: Mapping[str, Contents],
    ) -> Iterator[str]:
        """Yield a problem for each new message that was neither published nor dead-lettered."""
        comes = {each for intent in self._intents for each in intent.comes}
        senders = [sender for sender, rules in RULES.items() if rules.leads == name]
        for number in numbers:
            letter = any(
                (number in _all(before.get(sender)) or (sender, number) in comes)
                and number not in _all(after.get(sender))
                for sender in senders
            )
            if not letter and (name, number) not in comes:
                yield f"{name}: {number} was never published"

    def _went(
        self, name: str, numbers: set[int], is_full: bool, after: Mapping[str, Contents]
    ) -> Iterator[str]:
        """Yield a problem for each message that was lost or missed its dead-letter queue."""
        goes = {each for intent in self._intents for each in intent.goes}
        for number in numbers:
            if (name, number) in goes:
                continue
            if not is_full and not self._may_leave(name, number):
                yield f"{name}: {number} is lost"
            elif RULES[name].leads in after and number not in _all(after[RULES[name].leads]):
                yield f"{name}: {number} did not reach {RULES[name].leads}"

    def _may_leave(self, name: str, number: int) -> bool:
        """Return whether a TTL or the delivery limit permits the queue to drop a message."""
        rules, sent = RULES[name], self.sent[number]
        ttls = [ttl for ttl in (rules.ttl, sent.ttl) if ttl is not None]
        if ttls and self.time >= sent.time + min(ttls) - SLIGHT:
            return True
        return rules.tries is not None and self.returned[name, number] >= rules.tries

    # -- after a restart

    def is_sure(self, name: str, number: int) -> bool:
        """Return whether a message is in a queue in the newest batch known to be on disk."""
        return number in _all(self.batches[self.sure].get(name))

    def restart(self, there: Mapping[str, Contents]) -> None:
        """Assert that a reopened broker's contents match one of the possible last batches."""
        self._intents.clear()
        self._count_returned(there, self.there, *self.batches.values())
        found = {
            number: [*self._changes(batch, there, restart=True), *_order(batch, there, set(), True)]
            for number, batch in reversed(self.batches.items())
            if number >= self.sure
        }
        closest, wrong = min(found.items(), key=lambda each: len(each[1]))
        assert not wrong, (
            f"none of the batches {self.sure} to {self.next_batch - 1}; compared with {closest}: "
            + "; ".join(wrong)
        )
        # Timers that came due during the downtime have run, but their effects are not on disk.
        self.there = there
        self.batches = {number: self.batches[number] for number in found if not found[number]}
        self.sure = min(self.batches)
        self.batch()


def _all(contents: Contents | None) -> tuple[int, ...]:
    return () if contents is None else contents.ready + contents.held


def _order(
    before: Mapping[str, Contents],
    after: Mapping[str, Contents],
    emptied: Iterable[str],
    restart: bool = False,
) -> Iterator[str]:
    """Yield a problem if messages left a queue other than at the head, or were reordered."""
    for name, new in after.items():
        old = before.get(name, NOTHING)
        if new.ready == old.ready or name in emptied:
            continue
        still = set(new.ready)
        stayed = [number for number in old.ready if number in still]
        if not restart and old.ready[len(old.ready) - len(stayed) :] != tuple(stayed):
            yield f"{name}: {old.ready} became {stayed}: removal was not at the head"
        known = set(stayed) - old.back - new.back
        was = [number for number in stayed if number in known]
        now = [number for number in new.ready if number in known]
        if was != now:
            yield f"{name}: {was} became {now}"
