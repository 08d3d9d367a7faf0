"""Stand-ins that let the application open channels while the broker is unreachable."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Self, cast

from ...outbox.offline import OfflineChannel
from ...transport.base import Listener
from ...transport.steps import ChannelIO
from ..shells import COMPLETED, AsyncShell


class _LostChannel(OfflineChannel):
    """An offline channel that counts as lost, so that the next connection replaces it."""

    closed = True

    @property
    def raw(self) -> Self:
        """The channel whose delivery tags a `ThreadedChannel` continues."""
        return self


class _OfflineShell:
    """The part of `AsyncShell` that is used while a shell is closed."""

    closed = is_synchronous = True
    reason = None

    def channel(self, listener: Listener) -> _LostChannel:
        return _LostChannel()

    def settled(self, channel: ChannelIO) -> Awaitable[None]:
        return COMPLETED

    def confirms_at_once(self, channel: ChannelIO) -> bool:
        return False

    def dispatch(self) -> bool:
        return False

    def on_channel_closed(self) -> None:
        pass

    async def close(self) -> None:
        pass


OFFLINE = cast("AsyncShell[ChannelIO]", _OfflineShell())
