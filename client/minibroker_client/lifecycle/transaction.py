"""A channel's open transaction, which must not be committed if part of it was lost."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from minibroker.wire.amqp import spec

from ..exceptions import ConnectionLost, PreconditionFailed
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, MaybeAwaitable, resolve

type Caller = Callable[[Callable[[ChannelIO], MaybeAwaitable[Any]]], MaybeAwaitable[Any]]
"""Calls a function with the channel's current transport channel, reopening it if necessary."""


class Transaction:
    """The record of what a channel has done since its last commit or rollback."""

    __slots__ = ("_channel", "_requeued", "enabled")

    def __init__(self) -> None:
        self.enabled = False
        """Whether the channel is in transaction mode."""
        self._channel: ChannelIO | None = None
        """The transport channel that received the transaction's first publish."""
        self._requeued: list[int] = []
        """The tags of unseen deliveries that were requeued within the transaction."""

    def enable(self) -> None:
        """Record that the broker has put the channel in transaction mode."""
        self.enabled = True

    def record_publish(self, channel: ChannelIO) -> None:
        """Record that a message was published on a transport channel."""
        if self._channel is None:
            self._channel = channel

    def record_requeue(self, tags: list[int]) -> None:
        """Record that unseen deliveries were requeued, so that a rollback can repeat that."""
        if self.enabled:
            self._requeued += tags

    def discard(self) -> None:
        """Forget the publishes, because the application has been told that they were lost."""
        self._channel = None

    async def end(self, call: Caller, commit: bool) -> None:
        """Commit or roll back.

        If some publishes went to an earlier transport channel, a commit rolls back instead, and
        raises `ConnectionLost` or `PreconditionFailed`.
        """

        def send(channel: ChannelIO) -> MaybeAwaitable[Any]:
            is_intact = self._channel is None or self._channel is channel
            return channel.call(spec.TxCommit() if commit and is_intact else spec.TxRollback())

        try:
            reply = await resolve(call(send))
        except TRANSPORT_ERRORS:
            self.discard()
            raise
        first, self._channel = self._channel, None
        requeued, self._requeued = self._requeued, []
        if not isinstance(reply, spec.TxRollbackOk):
            return
        if requeued:  # the rollback has undone the requeue
            await resolve(call(lambda channel: channel.requeue_unseen(requeued)))
            await resolve(call(lambda channel: channel.call(spec.TxCommit())))
        if not commit:
            return
        if first is None or first.lost:
            raise ConnectionLost("the connection was lost during the transaction", "tx.commit")
        raise PreconditionFailed("an error closed the channel during the transaction", "tx.commit")
