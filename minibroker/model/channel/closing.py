"""Closing a channel, in two phases so that a connection can close all its channels together."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...errors import AMQPError
from ..events import ChannelClosed
from ..queues import BaseQueue
from ..settlement import Settlement
from ..statistics import publish_outcomes
from .ack_timeouts import settle_overdue

if TYPE_CHECKING:
    from . import Channel


def _close_with_error(self: Channel, error: AMQPError) -> None:
    """Close the channel from the broker's side and report `error` to the client."""
    self.connection._record_error("channel", error)
    self.close()
    self.connection._send(ChannelClosed(self, error))


def close(self: Channel) -> None:
    """Close the channel (`channel.close`), cancelling its consumers.

    Unacked messages are requeued. Closing a closed channel does nothing.
    """
    if self.vhost.broker.inherited_by_fork:
        self.closed = True
        return
    with self.lock:
        if not self.closed:
            queues = self._begin_close()
            self.connection._discard_pending(self)
            self._finish_close(queues)
            self.connection.channels.remove(self)
    self._wait_for_settlements()


def _begin_close(self: Channel) -> list[BaseQueue]:
    """Run the first phase of closing: mark the channel closed and detach its consumers.

    Returns the queues that the channel consumed from, where other consumers may now be served.
    """
    self.closed = True
    self.source = None
    self._update_fast_path()
    self.timeouts.stop()
    settle_overdue(self, 0, True, "lost")
    self.vhost.deleted_counts.update(publish_outcomes(self))
    self.vhost.broker.churn.channel_closed += 1
    queues: list[BaseQueue] = []
    for consumer in list(self.consumers.values()):
        del self.consumers[consumer.tag]
        consumer.queue.detach_consumer(consumer)
        queues.append(consumer.queue)
    self._drop_reply_queue()
    if runners := self.vhost.runners:
        self.vhost.runners = {name: it for name, it in runners.items() if it.channel is not self}
    if self.flow_control.blocked:
        self.flow_control.interrupt()  # a thread may be blocked publishing on this channel
    return queues


def _finish_close(self: Channel, queues: list[BaseQueue], in_batches: bool = False) -> None:
    """Run the second phase of closing: requeue unacked messages for the remaining consumers.

    `queues` is the result of `_begin_close`. For `in_batches`, see `Settlement`.
    """
    if self._transaction is not None:
        self._restore_unacked(self._transaction.settled)
        self._transaction.release_memory()
        self._transaction = None
    entries = list(self._unacked.values())
    self._unacked.clear()
    self._settle_and_resume(Settlement(entries, "lost", requeue=True, in_batches=in_batches))
    for queue in dict.fromkeys(queues):
        if not queue.deleted:
            queue.dispatch()
