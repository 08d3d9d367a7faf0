"""Coalesces publisher confirms into as few frames as possible.

`multiple` covers all tags up to the given one, so it may be used only when every lower tag has been
confirmed (65). Source: RabbitMQ documentation, "Publisher Confirms".
"""

from __future__ import annotations

from ..wire.amqp.spec import BasicAck, BasicNack


class Confirms:
    """The unsent publisher confirms of one channel. Not thread-safe."""

    __slots__ = ("_answers", "out_of_order", "unsent_acks", "up_to")

    def __init__(self) -> None:
        self.up_to = 0
        """Every tag up to and including this one has been acked or nacked."""
        self.unsent_acks = 0
        """Number of acks, ending at `up_to`, that have not been turned into a method yet."""
        self.out_of_order: set[int] = set()
        """Confirmed tags that are higher than some unconfirmed tag."""
        self._answers: list[BasicAck | BasicNack] = []

    def add(self, tag: int, multiple: bool, ok: bool) -> None:
        """Record an ack or nack for one publish or, with `multiple`, for all up to its tag."""
        if ok and tag == self.up_to + 1:
            self.up_to = tag
            self.unsent_acks += 1
            if self.out_of_order:
                self._advance()
        elif multiple and ok:
            self.unsent_acks += tag - self.up_to
            self._reach(tag)
        elif ok:
            self.out_of_order.add(tag)
            self._answers.append(BasicAck(tag))
        else:
            self._add_nack(tag, multiple)

    def _add_nack(self, tag: int, multiple: bool) -> None:
        self._end_run()
        self._answers.append(BasicNack(tag, multiple, requeue=False))
        if multiple:
            self._reach(tag)
        else:
            self.out_of_order.add(tag)
            self._advance()

    def _reach(self, tag: int) -> None:
        self.up_to = max(self.up_to, tag)
        if self.out_of_order:
            self.out_of_order = {early for early in self.out_of_order if early > tag}
            self._advance()

    def _advance(self) -> None:
        if self.up_to + 1 in self.out_of_order:
            self._end_run()  # the out-of-order tags were already sent individually
        while self.up_to + 1 in self.out_of_order:
            self.up_to += 1
            self.out_of_order.discard(self.up_to)

    def _end_run(self) -> None:
        if self.unsent_acks:
            self._answers.append(BasicAck(self.up_to, self.unsent_acks > 1))
            self.unsent_acks = 0

    def take(self) -> list[BasicAck | BasicNack]:
        """Return and clear the confirms collected since the previous call."""
        self._end_run()
        answers, self._answers = self._answers, []
        return answers
