"""The recorded history of one message."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from ...model.message import Message
from ..formatting import format_time
from .messages import DeadMessage, PublishedMessage

MAX_STEPS = 300
"""Maximum number of steps per message. A requeue loop adds two steps per iteration."""
STEPS_KEPT_PER_END = 100
"""The number of steps kept at each end when a trail reaches the maximum."""
MAX_INDENT = 8
"""Maximum indentation depth for repeatedly dead-lettered messages."""


@dataclass(slots=True, eq=False)
class Step:
    """One event in a message's history."""

    time: int
    """Milliseconds since the epoch, on the broker's clock."""
    what: str
    """The step's name: `published`, `entered`, `delivered`, `acked`, `requeued`, `expired`, etc."""
    text: str
    """A full description of the step."""
    queue: str = ""
    number: int = 0
    """A sequence number that orders steps across all messages."""

    def __str__(self) -> str:
        return f"{format_time(self.time)}  {self.text}"


@dataclass(slots=True, eq=False)
class Trail:
    """The steps of one message. Each of its dead letters has a separate trail."""

    message: Message
    vhost: str
    published: PublishedMessage | None = None
    """The details of the publish, or `None` for a dead letter."""
    death: DeadMessage | None = None
    """For a dead letter: the record of the message that was dead-lettered."""
    steps: list[Step] = field(default_factory=list)
    omitted: Counter[str] | None = None
    """The number of steps, by name, that were dropped from the middle of a long trail."""
    deaths: list[DeadMessage] = field(default_factory=list)
    letters: list[Trail] = field(default_factory=list)
    """The trails of the message's dead letters, in the order in which they were sent."""
    aliases: list[object] = field(default_factory=list)
    """The keys other than `message` that refer to this trail."""

    def add(self, step: Step) -> int:
        """Append a step, dropping the middle of a full trail. Return the change in length."""
        self.steps.append(step)
        if len(self.steps) < MAX_STEPS:
            return 1
        middle = self.steps[STEPS_KEPT_PER_END:-STEPS_KEPT_PER_END]
        del self.steps[STEPS_KEPT_PER_END:-STEPS_KEPT_PER_END]
        self.omitted = self.omitted or Counter()
        self.omitted.update(each.what for each in middle)
        return 1 - len(middle)

    def count(self, what: str) -> int:
        """Return how often a step, such as `requeued`, occurred, including omitted steps."""
        before = 0 if self.omitted is None else self.omitted[what]
        return before + sum(step.what == what for step in self.steps)

    def walk(self) -> Iterator[tuple[int, Trail]]:
        """Yield this trail and the trails of its dead letters, each with its
        dead-lettering depth.
        """
        waiting = [(0, self)]
        while waiting:  # not recursive: a message may cycle between two queues for days
            depth, trail = waiting.pop()
            yield depth, trail
            waiting += [(depth + 1, letter) for letter in trail.letters]

    def all_steps(self) -> list[Step]:
        """Return the steps of this trail and its dead letters, in chronological order."""
        return [step for _, step in self._in_order()]

    def lines(self) -> list[str]:
        """Format all steps as lines, indenting those of dead letters."""
        return [f"{'  ' * min(depth, MAX_INDENT)}{step}" for depth, step in self._in_order()]

    def _in_order(self) -> list[tuple[int, Step]]:
        steps = [(depth, step) for depth, trail in self.walk() for step in trail._steps_with_gap()]
        return sorted(steps, key=lambda each: each[1].number)

    def _steps_with_gap(self) -> list[Step]:
        """Return the steps, with a placeholder that summarizes any omitted ones."""
        if self.omitted is None:
            return self.steps
        last = self.steps[STEPS_KEPT_PER_END - 1]
        counts = ", ".join(f"{count} {what}" for what, count in self.omitted.items())
        text = f"... steps omitted: {counts} ..."
        gap = Step(last.time, "left out", text, last.queue, last.number)
        return [*self.steps[:STEPS_KEPT_PER_END], gap, *self.steps[STEPS_KEPT_PER_END:]]
