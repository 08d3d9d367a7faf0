"""A small reference model of a broker for `test_broker_machine`, covering SEMANTICS 2.B to 2.I.

The model uses only lists and dicts, shares no code with the broker, and is not optimized.
`ModelError` carries an error's reply code; apart from a commit, an operation that raises it has
changed no state.

Where the numbered rules leave a choice, the model decides as follows. A consumer that regains
credit goes to the back of the round-robin order. A settlement first returns credit, then updates
its queues in the order of their first delivery, and then serves the queues of the channel's
consumers in subscription order, or in order of last delivery under a shared prefetch limit.

`model_routing` covers exchanges, `model_queue` the order within a queue, `model_delivering`
publishing and delivery, and `model_settling` settlement. This module adds transactions, closing and
time.
"""

from __future__ import annotations

from .model_delivering import ModelError
from .model_queue import ChannelModel, ConnectionModel, ConsumerModel, Msg, QueueModel
from .model_routing import BindingModel, ExchangeModel
from .model_settling import SettlingModel

__all__ = [
    "BindingModel",
    "ChannelModel",
    "ConnectionModel",
    "ConsumerModel",
    "ExchangeModel",
    "Model",
    "ModelError",
    "Msg",
]


class Model(SettlingModel):
    """A broker with one virtual host."""

    # -- confirm and transaction modes

    def confirm_select(self, channel: ChannelModel) -> None:
        """Apply `confirm.select` (rule 61)."""
        if channel.tx is not None:
            raise ModelError(406)
        channel.published = channel.published or 0

    def tx_select(self, channel: ChannelModel) -> None:
        """Apply `tx.select` (rules 61, 66)."""
        if channel.published is not None:
            raise ModelError(406)
        channel.tx = channel.tx or []

    def tx_commit(self, channel: ChannelModel) -> None:
        """Apply the transaction's publishes, and then its settlements (rule 66)."""
        if channel.tx is None:
            raise ModelError(406)
        published, channel.tx = channel.tx, []
        results = []
        for msg, names, mandatory in published:
            queues = [self.queues[name] for name in names if name in self.queues]
            results.append(self._publish(channel, msg, queues, mandatory))
        accepted = all(results)
        settled, channel.tx_settled = channel.tx_settled, []
        for each in settled:
            self._settle(channel, *each)
        if not accepted:
            raise ModelError(406)

    def tx_rollback(self, channel: ChannelModel) -> None:
        """Discard the publishes, and make the settled deliveries unacked again (rule 66)."""
        if channel.tx is None:
            raise ModelError(406)
        channel.tx = []
        self._undo_settlements(channel)

    def _undo_settlements(self, channel: ChannelModel) -> None:
        for deliveries, _, _ in channel.tx_settled:
            channel.unacked.update({delivery.tag: delivery for delivery in deliveries})
        channel.tx_settled.clear()
        channel.unacked = dict(sorted(channel.unacked.items()))

    # -- closing

    def close_channel(self, channel: ChannelModel) -> None:
        """Cancel the consumers and requeue unacked entries (71) before serving other consumers."""
        self._requeue_unacked(channel, self._stop(channel))

    def _stop(self, channel: ChannelModel) -> list[QueueModel]:
        channel.closed = True
        left = [consumer.queue for consumer in channel.consumers]
        for consumer in list(channel.consumers):
            self._end(consumer)
        return left

    def _requeue_unacked(self, channel: ChannelModel, left: list[QueueModel]) -> None:
        self._undo_settlements(channel)
        self.recover(channel, "lost")
        for queue in left:
            if not queue.deleted:
                self._serve(queue)
        channel.connection.channels.remove(channel)

    def close_connection(self, connection: ConnectionModel) -> None:
        """Close a connection: stop its channels, requeue, delete exclusive queues (rule 15)."""
        for channel in connection.channels:
            channel.closed = True
        left = [self._stop(channel) for channel in connection.channels]
        for channel, queues in zip(list(connection.channels), left, strict=True):
            self._requeue_unacked(channel, queues)
        for queue in list(self.queues.values()):
            if queue.owner is connection:
                self._remove(queue)

    # -- time

    def advance(self, milliseconds: int) -> None:
        """Advance the time, running each timer at its deadline."""
        target = self.now + milliseconds
        while True:
            due = [queue.deadline for queue in self.queues.values() if queue.deadline]
            due += [queue.idle for queue in self.queues.values() if queue.idle]
            earliest = min(due, default=None)
            if earliest is None or earliest[0] > target:
                break
            self.now = max(self.now, earliest[0])
            self._run(earliest)
        self.now = target

    def _run(self, due: tuple[int, int]) -> None:
        for queue in list(self.queues.values()):
            if queue.idle == due:
                self._remove(queue)
                return
            if queue.deadline == due:
                queue.deadline = None
                self._expire(queue)
                return
