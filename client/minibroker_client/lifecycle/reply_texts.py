"""The conditions that are distinguished only by their reply text, not by a reply code."""

from __future__ import annotations

import re

from minibroker.wire.properties import DELAYED_EXCHANGE

from ..exceptions import AccessRefused, NotFound, PreconditionFailed, RecoverableConnectionError

_MISSING_QUEUE = "NOT_FOUND - no "
_UNAVAILABLE_QUEUE = (
    "down or inaccessible", "due to timeout", "stopped by supervisor", "failed to restart",
)  # fmt: skip
_MISMATCH = re.compile(
    r"inequivalent arg '(?P<name>[^']+)'.* but current is "
    r"(?:none|(?:the value )?'(?P<value>.*?)'(?: of type '(?P<type>\w+)')?)(?: \(.*)?$"
)


def current_setting(error: Exception) -> tuple[str, object] | None:
    """Return the setting for which a declaration was rejected, and its value or `None`."""
    if (found := _MISMATCH.search(str(error))) is None:
        return None
    name, text = found["name"], found["value"]
    if text is None or found["type"] == "longstr":
        return name, text
    if re.fullmatch(r"-?[0-9]+", text):
        return name, int(text)
    return name, {"true": True, "false": False}.get(text, text)


def is_queue_unavailable(error: BaseException | None) -> bool:
    """Return whether a 404 refers to a queue that exists, but whose cluster node is down."""
    return (
        isinstance(error, NotFound)
        and not error.reply_text.startswith(_MISSING_QUEUE)  # the queue's name could match
        and any(text in error.reply_text for text in _UNAVAILABLE_QUEUE)
    )


def names_delayed_exchange(error: PreconditionFailed) -> bool:
    """Return whether a conflicting declaration has found a delayed message exchange."""
    return DELAYED_EXCHANGE in error.reply_text.rpartition("but current is")[2]


def is_channel_closed(error: BaseException) -> bool:
    """Return whether a call has found its channel closed, and another call received the cause."""
    return type(error) is RecoverableConnectionError and error.reply_text == "the channel is closed"


def is_topic_refused(error: BaseException | None) -> bool:
    """Return whether a 403 refers to a routing key, not to the whole exchange."""
    return isinstance(error, AccessRefused) and "access to topic" in error.reply_text
