"""The way of one message through a broker, step by step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from ...model.message import Message
from ..texts import shown_time
from .messages import DeadMessage, PublishedMessage

MOST = 300
"""Steps of one message: a consumer that requeues without end makes two of them each time."""
ENDS = 100
"""Steps at either end that are kept when there are as many."""
DEEPEST = 8
"""Dead letters of dead letters that are indented further."""


@dataclass(slots=True, eq=False)
class Step:
    """One thing that happened to a message."""

    time: int
    """Milliseconds since the epoch, of the broker's clock."""
    what: str
    """`published`, `entered`, `delivered`, `acked`, `requeued`, `expired`, ..."""
    text: str
    """The same in a sentence, with names."""
    queue: str = ""
    number: int = 0
    """Grows from one step to the next, of whatever message."""

    def __str__(self) -> str:
        return f"{shown_time(self.time)}  {self.text}"


@dataclass(slots=True, eq=False)
class Trail:
    """All steps of one message; what was dead-lettered of it has a trail of its own."""

    message: Message
    vhost: str
    published: PublishedMessage | None = None
    """How it was published; None for a dead letter."""
    death: DeadMessage | None = None
    """Of a dead letter: what it is the letter of."""
    steps: list[Step] = field(default_factory=list)
    left_out: Counter[str] | None = None
    """How often there was which step in the middle, where there were too many to keep."""
    deaths: list[DeadMessage] = field(default_factory=list)
    letters: list[Trail] = field(default_factory=list)
    """Its dead letters, in the order in which they were sent."""
    names: list[object] = field(default_factory=list)
    """What leads to this trail besides `message`."""

    def add(self, step: Step) -> int:
        """One more step; by how many there are more now. Those in the middle may go for it."""
        self.steps.append(step)
        if len(self.steps) < MOST:
            return 1
        middle = self.steps[ENDS:-ENDS]
        del self.steps[ENDS:-ENDS]
        self.left_out = self.left_out or Counter()
        self.left_out.update(each.what for each in middle)
        return 1 - len(middle)

    def count(self, what: str) -> int:
        """How often something happened to the message: `requeued`."""
        before = 0 if self.left_out is None else self.left_out[what]
        return before + sum(step.what == what for step in self.steps)

    def family(self) -> Iterator[tuple[int, Trail]]:
        """It and the trails of its dead letters, each with how often it was dead-lettered."""
        waiting = [(0, self)]
        while waiting:  # not by calls: a message may go round between two queues for days
            depth, trail = waiting.pop()
            yield depth, trail
            waiting += [(depth + 1, letter) for letter in trail.letters]

    def all_steps(self) -> list[Step]:
        """The steps of this one and of its dead letters, in their order."""
        return [step for _, step in self._in_order()]

    def lines(self) -> list[str]:
        """The same as text, those of a dead letter indented."""
        return [f"{'  ' * min(depth, DEEPEST)}{step}" for depth, step in self._in_order()]

    def _in_order(self) -> list[tuple[int, Step]]:
        steps = [(depth, step) for depth, trail in self.family() for step in trail._shown()]
        return sorted(steps, key=lambda each: each[1].number)

    def _shown(self) -> list[Step]:
        """The steps, and between them how many are left out."""
        if self.left_out is None:
            return self.steps
        last = self.steps[ENDS - 1]
        counts = ", ".join(f"{count} times {what}" for what, count in self.left_out.items())
        text = f"... and then {counts} ..."
        gap = Step(last.time, "left out", text, last.queue, last.number)
        return [*self.steps[:ENDS], gap, *self.steps[ENDS:]]
