"""The URL and connection options of workers and job clients, before they connect."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from inspect import signature
from typing import Any, TypedDict

from minibroker.common.advice import did_you_mean

from ...lifecycle.reconnect import Outage
from ...settings.parameters import Parameters, Password, destinations
from ...settings.records import Errback, RetrySettings, Settings
from ...transport.base import EmbeddedBroker

type Url = str | Sequence[str] | EmbeddedBroker


class ConnectionOptions(TypedDict, total=False):
    """The arguments of `aio.connect`."""

    userid: str | None
    password: Password
    virtual_host: str | None
    port: int | None
    ssl: bool | Mapping[str, Any]
    connect_timeout: float | None
    heartbeat: float | None
    recover: bool
    accept: Iterable[str] | None
    transport_options: Mapping[str, Any] | None


def check_names(owner: object, init: Callable[..., None], options: Iterable[str]) -> None:
    """Raise `TypeError` with a suggestion if a constructor has received an unknown keyword."""
    known = ConnectionOptions.__annotations__
    for name in options:
        if name not in known:
            hint = did_you_mean(name, [*signature(init).parameters, *known])
            raise TypeError(
                f"{type(owner).__name__}() got an unexpected keyword argument {name!r}{hint}"
            )


def needs_loop(url: Url, options: Mapping[str, Any] | None) -> bool:
    """Return whether a blocking client requires an event loop in a background thread.

    It does for heartbeats, failover and backends, and to call flow control callbacks between sends.
    """
    if options and (options.get("on_blocked") or options.get("on_unblocked")):
        return True
    urls, broker = destinations(url)
    if len(urls) != 1:
        return broker is None
    parameters = Parameters().with_url(urls[0])
    return not (parameters.is_embedded or parameters.is_shared_directory)


def memory_broker_name(url: Parameters) -> str | None:
    """Return the name in a `memory://` URL, or `None` for any other URL or a `Broker` object."""
    return (url.hostname or "") if url.transport == "memory" and url.broker is None else None


def new_outage(settings: Settings, now: float, *errbacks: Errback) -> Outage:
    """Begin the attempts to connect, with the limits and delays of the transport options."""
    retry = RetrySettings(errbacks=errbacks).over(settings.background_retry)
    # A shared directory's default limit is for a broker that fails, not for one that is slow.
    uncounted = (TimeoutError,) if settings.retry.max_retries is None else ()
    return Outage(retry, now, uncounted_errors=uncounted)
