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
"""Milliseconds that the time of a log may be ahead."""


class Contents(NamedTuple):
    """What is in one queue."""

    ready: tuple[int, ...]
    """In the order in which it goes out."""
    back: frozenset[int]
    """What of it had been handed out before."""
    held: tuple[int, ...]
    """What is handed out and not settled."""
    limit: int | None = None
    """How many messages may be ready."""
    ruled: int | None = None
    """How many the policies want, which a queue may hear of a moment later."""


NOTHING = Contents((), frozenset(), ())


@dataclass(slots=True)
class Sent:
    """A message that a client published."""

    persistent: bool
    size: int
    """Bytes of its body."""
    ttl: float | None
    """Milliseconds after which it expires, or is let go of by `LATER`."""
    time: float
    """When it was published, at the earliest, by `Model.time`."""
    second: float
    """The same in seconds of the run."""


@dataclass(slots=True, eq=False)
class Intent:
    """What a client has asked for, and may happen from now on."""

    comes: set[tuple[str, int]] = field(default_factory=set)
    goes: set[tuple[str, int]] = field(default_factory=set)
    empties: str = ""
    """A queue that is purged or deleted."""
    came: set[tuple[str, int]] = field(default_factory=set)
    """What of `comes` was seen."""
    batch: int | None = None
    """The batch of the log that it is in, once something of it was seen."""


class Model:
    """What is known of one broker over all its lives."""

    def __init__(self) -> None:
        self.sent: dict[int, Sent] = {}
        self.there: Mapping[str, Contents] = {}
        """What was there at the last look."""
        self.time = 0.0
        """Milliseconds that have passed, at the most."""
        self.batches: dict[int, Mapping[str, Contents]] = {0: {}}
        """What was there when each batch was taken that may be the last one on the disk."""
        self.next_batch = 1
        self.sure = 0
        """The newest batch that is certainly on the disk."""
        self.returned: Counter[tuple[str, int]] = Counter()
        """How often a message came back to a queue, or more often."""
        self._intents: list[Intent] = []

    # -- while the broker works

    @contextmanager
    def intent(self, intent: Intent) -> Iterator[Intent]:
        """A client asks for something, and gets its answer at the end."""
        self._intents.append(intent)
        try:
            yield intent
        finally:
            self._intents.remove(intent)

    def look(self, there: Mapping[str, Contents]) -> None:
        """See whether what happened since the last look may happen."""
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
        """Everything up to the last look is one batch of the log."""
        self.batches[self.next_batch] = self.there
        self.next_batch += 1

    def confirmed(self, batch: int) -> None:
        """A batch is on the disk, and all before it."""
        self.sure = max(self.sure, min(batch, self.next_batch - 1))
        for old in [each for each in self.batches if each < self.sure]:
            del self.batches[old]

    def _count_returned(
        self, there: Mapping[str, Contents], *before: Mapping[str, Contents]
    ) -> None:
        """`before` is what may have been there."""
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
                    yield f"{name}: {handed_out - after[name].back} were handed out before"
            if len(new) != len(set(new)):
                yield f"{name}: twice in {new}"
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
        """What is new in a queue was published to it, or left another one as a dead letter."""
        comes = {each for intent in self._intents for each in intent.comes}
        senders = [sender for sender, rules in RULES.items() if rules.leads == name]
        for number in numbers:
            letter = any(
                (number in _all(before.get(sender)) or (sender, number) in comes)
                and number not in _all(after.get(sender))
                for sender in senders
            )
            if not letter and (name, number) not in comes:
                yield f"{name}: {number} came from nowhere"

    def _went(
        self, name: str, numbers: set[int], is_full: bool, after: Mapping[str, Contents]
    ) -> Iterator[str]:
        """What is not in a queue any more was settled, or is a dead letter where it has those."""
        goes = {each for intent in self._intents for each in intent.goes}
        for number in numbers:
            if (name, number) in goes:
                continue
            if not is_full and not self._may_leave(name, number):
                yield f"{name}: {number} is lost"
            elif RULES[name].leads in after and number not in _all(after[RULES[name].leads]):
                yield f"{name}: {number} did not go on to {RULES[name].leads}"

    def _may_leave(self, name: str, number: int) -> bool:
        """Whether a queue gives a message up by itself, though it is not full."""
        rules, sent = RULES[name], self.sent[number]
        ttls = [ttl for ttl in (rules.ttl, sent.ttl) if ttl is not None]
        if ttls and self.time >= sent.time + min(ttls) - SLIGHT:
            return True
        return rules.tries is not None and self.returned[name, number] >= rules.tries

    # -- after its end

    def is_sure(self, name: str, number: int) -> bool:
        """Whether a message is in a queue for whoever opens what is on the disk."""
        return number in _all(self.batches[self.sure].get(name))

    def restart(self, there: Mapping[str, Contents]) -> None:
        """The broker was opened again: is this what one of the batches left?"""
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
        # What fell due while it was closed has happened, and is not on the disk yet.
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
    """What leaves a queue leaves it at the head, and the rest stays in its order."""
    for name, new in after.items():
        old = before.get(name, NOTHING)
        if new.ready == old.ready or name in emptied:
            continue
        still = set(new.ready)
        stayed = [number for number in old.ready if number in still]
        if not restart and old.ready[len(old.ready) - len(stayed) :] != tuple(stayed):
            yield f"{name}: of {old.ready} there is {stayed}: something left out of turn"
        known = set(stayed) - old.back - new.back
        was = [number for number in stayed if number in known]
        now = [number for number in new.ready if number in known]
        if was != now:
            yield f"{name}: {was} became {now}"
