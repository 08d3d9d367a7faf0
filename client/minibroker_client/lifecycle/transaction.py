"""A channel's open transaction, which must not be committed if part of it was lost."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from minibroker.wire.amqp import spec

from ..exceptions import ConnectionLost, PreconditionFailed
from ..message import returned_error
from ..transport.base import Returned
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, MaybeAwaitable, resolve
from .failures import failed_message, name_messages

type Caller = Callable[[Callable[[ChannelIO], MaybeAwaitable[Any]]], MaybeAwaitable[Any]]
"""Calls a function with the channel's current transport channel, reopening it if necessary."""


class Transaction:
    """The record of what a channel has done since its last commit or rollback."""

    __slots__ = ("_channel", "_requeued", "_returned", "enabled")

    def __init__(self) -> None:
        self.enabled = False
        """Whether the channel is in transaction mode."""
        self._channel: ChannelIO | None = None
        """The transport channel that received the transaction's first publish."""
        self._requeued: list[int] = []
        """The tags of unseen deliveries that were requeued within the transaction."""
        self._returned: list[Returned] = []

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

    def record_return(self, returned: Returned) -> None:
        """Record a returned message for `raise_returns`, if a commit may have returned it."""
        if self.enabled:
            self._returned.append(returned)

    def raise_returns(self) -> None:
        """Raise for the messages that a commit has just returned."""
        returns, self._returned = self._returned, []
        if returns:
            error, messages = returned_error(returns[0]), (each.message for each in returns)
            name_messages(error, [
                failed_message("rejected", it.exchange, it.routing_key, it.body, it.properties)
                for it in messages
            ])  # fmt: skip
            raise error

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
