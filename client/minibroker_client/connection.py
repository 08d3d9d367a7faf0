"""A connection to a broker as an application holds it, with Kombu's names; and pools of them."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from minibroker.common.urls import split_urls

from .channel import maybe_channel
from .connection_pool import ChannelPool, ConnectionPool
from .consumer import Consumer
from .exceptions import OperationalError
from .producer import Producer
from .resilience.link import FAILOVER_STRATEGIES, Link
from .resilience.retry import RetryPolicy
from .settings.parameters import MASK, Parameters, Password
from .settings.spelling import spelled
from .simple import SimpleBuffer, SimpleQueue
from .transport.kombu import class_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from typing import Self

    from .channel import Channel
    from .queue import Queue
    from .transport.base import EmbeddedBroker
    from .transport.kombu import KombuTransport

__all__ = [
    "BrokerConnection", "ChannelPool", "Connection", "ConnectionPool", "is_connection",
    "maybe_channel", "roundrobin_failover",
]  # fmt: skip

T = TypeVar("T")
TLS_PORTS: dict[str, int] = dict.fromkeys(("amqp", "amqps", "minibroker", "minibrokers"), 5671)
"""Ports of transports where `ssl` takes another one."""
GLOBAL_PREFETCH = (3, 3), (4, 0)
"""The versions of RabbitMQ since which `basic.qos` has its own meaning of `global`, and for classic
queues none any more. Source: its documentation of consumer prefetch."""


class Parameter(Generic[T]):
    """One of the parameters: can be set, which counts when it connects the next time."""

    def __init__(self, default: Callable[[Connection], T] | None = None) -> None:
        self._default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, connection: None, owner: type) -> Self: ...
    @overload
    def __get__(self, connection: Connection, owner: type) -> T: ...
    def __get__(self, connection: Connection | None, owner: type) -> T | Self:
        if connection is None:
            return self
        value: T = getattr(connection.parameters, self._name)
        return self._default(connection) if value is None and self._default else value

    def __set__(self, connection: Connection, value: T) -> None:
        changed: dict[str, Any] = {self._name: value}
        connection.parameters = replace(connection.parameters, **changed)


def _default_port(connection: Connection) -> int | None:
    parameters = connection.parameters
    if (parameters.hostname or "").startswith("/"):
        return None
    default = connection.get_transport_cls().default_port
    return TLS_PORTS.get(parameters.transport, default) if connection.ssl else default


def _default_user(connection: Connection) -> str | None:
    return "guest" if connection.get_transport_cls().driver_type == "amqp" else None


def roundrobin_failover(urls: list[str]) -> Iterator[str]:
    """The URLs in turn, for ever: the strategy "round-robin"."""
    return FAILOVER_STRATEGIES["round-robin"](urls)


class Connection(Link):
    """A connection to a broker, opened when it is first needed; `with` closes it.

    `hostname` is a URL such as `memory://name`, or several of them (a list, or separated by `;`)
    to fail over between, or a broker object of this process, which is used and left open. What a
    URL says wins over the other arguments. `failover_strategy` is "round-robin", "shuffle" or a
    function that makes an endless iterator of the URLs. `password` may be a function.
    `connect_timeout` and `heartbeat` are seconds. `login_method` is PLAIN, AMQPLAIN or EXTERNAL.
    All transports know these options: `confirm_publish` puts the channels in confirm mode;
    `max_retries`, `interval_start`, `interval_step`, `interval_max`, `connect_retries_timeout`,
    `errback` and `callback` are for connecting.

    `ValueError` for a URL scheme that there is no transport for. Several threads may use it.
    """

    pool: ConnectionPool | None = None
    """The pool that it goes back to."""
    failover_strategies = FAILOVER_STRATEGIES

    hostname = Parameter["str | None"]()
    userid = Parameter["str | None"](_default_user)
    password = Parameter[Password](_default_user)
    virtual_host = Parameter[str]()
    port = Parameter["int | None"](_default_port)
    connect_timeout = Parameter["float | None"]()
    heartbeat = Parameter["float | None"]()

    @spelled
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        hostname: str | Sequence[str] | EmbeddedBroker | None = "localhost",
        userid: str | None = None,
        password: Password = None,
        virtual_host: str | None = None,
        port: int | None = None,
        ssl: bool | Mapping[str, Any] = False,
        transport: str | None = None,
        connect_timeout: float | None = 5,
        transport_options: Mapping[str, Any] | None = None,
        heartbeat: float | None = None,
        failover_strategy: str | Callable[[list[str]], Iterator[str]] = "round-robin",
        alternates: Iterable[str] | None = None,
        *,
        login_method: str | None = None,
    ) -> None:
        """See the class."""
        if login_method is not None:
            self.login_method = login_method
        urls, broker = _destinations(hostname)
        parameters = Parameters(
            None, userid, password, virtual_host or "/", port, ssl, transport or "amqp",
            connect_timeout, heartbeat, broker,
        )  # fmt: skip
        if broker is not None:
            parameters.transport = "memory"
        alternates = [*(urls if len(urls) > 1 else ()), *(alternates or ())]
        url = urls[0] if urls else None
        super().__init__(parameters, url, alternates, failover_strategy, transport_options)

    @property
    def client(self) -> Self:
        """Itself: Kombu's `channel.connection.client`."""
        return self

    # -- what it makes

    def Producer(self, channel: Channel | None = None, *args: Any, **kwargs: Any) -> Producer:  # noqa: N802 -- Kombu's name
        """A `Producer` on a channel, or else on this connection; arguments as there."""
        return Producer(channel or self, *args, **kwargs)

    def Consumer(  # noqa: N802 -- Kombu's name
        self,
        queues: Queue | Iterable[Queue] | None = None,
        channel: Channel | None = None,
        *args: Any,
        **kwargs: Any,
    ) -> Consumer:
        """A `Consumer` on a channel, or else on this connection; arguments as there."""
        return Consumer(channel or self, queues, *args, **kwargs)

    def SimpleQueue(  # noqa: N802 -- Kombu's name and signature
        self,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> SimpleQueue:
        """A `SimpleQueue` on a channel, or else on this connection; arguments as there."""
        return SimpleQueue(
            channel or self, name, no_ack, queue_opts, queue_args, exchange_opts,
            **kwargs,
        )  # fmt: skip

    def SimpleBuffer(  # noqa: N802 -- Kombu's name and signature
        self,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> SimpleBuffer:
        """A `SimpleBuffer` on a channel, or else on this connection; arguments as there."""
        return SimpleBuffer(
            channel or self, name, no_ack, queue_opts, queue_args, exchange_opts,
            **kwargs,
        )  # fmt: skip

    def Pool(self, limit: int | None = None) -> ConnectionPool:  # noqa: N802 -- Kombu's name
        """A pool of connections like this one. None: any number."""
        return ConnectionPool(self, limit)

    def ChannelPool(self, limit: int | None = None) -> ChannelPool:  # noqa: N802 -- Kombu's name
        """A pool of channels of this connection. None: any number."""
        return ChannelPool(self, limit)

    # -- what it says of itself

    @property
    def ssl(self) -> bool | Mapping[str, Any]:
        """Whether it speaks TLS, or how."""
        return self.parameters.ssl or self.parameters.transport in {"amqps", "minibrokers"}

    @ssl.setter
    def ssl(self, ssl: bool | Mapping[str, Any]) -> None:
        self.parameters = replace(self.parameters, ssl=ssl)

    @property
    def host(self) -> str:
        """Host and port, with a colon between them."""
        return f"{self.hostname or ''}:{self.port or ''}".removesuffix(":")

    @property
    def transport_cls(self) -> str:
        """The scheme of its URL, as that is written: `pyamqp` is `amqp`."""
        return self.scheme or self.parameters.transport

    def get_transport_cls(self) -> type[KombuTransport]:
        """The class of `transport`."""
        return class_of(
            self.parameters.transport, self._transport.capabilities, self._transport.default_port
        )

    def create_transport(self) -> KombuTransport:
        """A new `transport`."""
        return self.get_transport_cls()(client=self)

    @property
    def transport(self) -> KombuTransport:
        """What kind of connection it is, and what that can do."""
        kind, described = self.get_transport_cls(), self._described
        if described is None or type(described) is not kind:
            described = self._described = kind(client=self)
        return described

    _described: KombuTransport | None = None

    @property
    def connection(self) -> Self | None:
        """Itself, connected; None once it was closed. Kombu has the library's own object here."""
        return None if self.is_closed else self.connect()

    @property
    def supports_heartbeats(self) -> bool:
        """Whether the other side hears that this one is there."""
        return self.capabilities.heartbeats

    @property
    def is_evented(self) -> bool:
        """Whether Kombu's event loop can drain it: no."""
        return self.transport.supports_ev

    def get_heartbeat_interval(self) -> float:
        """Seconds, as agreed upon with the other side; 0 for none."""
        interval: float = getattr(self.link, "heartbeat", 0.0)
        return interval

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """What the broker says of itself, over AMQP."""
        said: Mapping[str, Any] = getattr(self.link, "server_properties", {})
        return said

    @property
    def qos_semantics_matches_spec(self) -> bool:
        """Whether `qos` needs no `global` to limit the channel.

        RabbitMQ from 3.3 up to 4.0 limits each consumer without it.
        """
        said = self.server_properties
        if said.get("product") != "RabbitMQ":
            return True
        parts = str(said.get("version") or "0").split(".")
        version = tuple(int(part) for part in parts[:2] if part.isdecimal())
        since, until = GLOBAL_PREFETCH
        return not since <= version < until

    @property
    def manager(self) -> Any:
        """`get_manager()`."""
        return self.get_manager()

    def get_manager(self, *args: Any, **kwargs: Any) -> Any:
        """A client of RabbitMQ's management API; see `KombuTransport.get_manager`."""
        return self.transport.get_manager(*args, **kwargs)

    def completes_cycle(self, retries: int) -> bool:
        """Whether each of its URLs had its turn after so many retries."""
        return not self.alt or not (retries + 1) % len(self.alt)

    def settings(self) -> dict[str, Any]:
        """The arguments that were given for it."""
        parameters = self.parameters
        return {
            "hostname": parameters.broker or parameters.hostname,
            "userid": parameters.userid,
            "password": parameters.password,
            "virtual_host": parameters.virtual_host,
            "port": parameters.port,
            "ssl": parameters.ssl,
            "transport": parameters.transport,
            "connect_timeout": parameters.connect_timeout,
            "transport_options": self.transport_options,
            "heartbeat": parameters.heartbeat,
            "failover_strategy": self.failover_strategy,
            "alternates": self.alt,
            "login_method": self.login_method,
        }

    def info(self) -> dict[str, Any]:
        """The arguments that make a connection like this one, with what counts by default."""
        shown = {name: getattr(self, name) for name in ("userid", "password", "port")}
        return {**self.settings(), **shown}

    def as_uri(self, include_password: bool = False, mask: str = MASK) -> str:
        """The URL; the password is masked unless asked for."""
        return self.parameters.as_uri(include_password, mask)

    def identity(self) -> tuple[object, ...]:
        """Equal for connections to the same place, as the same user, with the same options."""
        return (*self.parameters.identity(), self.login_method, repr(self.transport_options))

    def supports_exchange_type(self, exchange_type: str) -> bool:
        """Whether the transport has this type of exchange."""
        return exchange_type in self.capabilities.exchange_types

    # -- calls that are tried again

    def ensure(  # noqa: PLR0913 -- Kombu's signature
        self,
        obj: Any,
        fun: Callable[..., Any],
        errback: Callable[[BaseException, float], object] | None = None,
        max_retries: int | None = None,
        interval_start: float = 1,
        interval_step: float = 1,
        interval_max: float = 1,
        on_revive: Callable[[Channel], object] | None = None,
        retry_errors: tuple[type[BaseException], ...] | None = None,
        jitter: float = 0,
        timeout: float | None = None,
    ) -> Callable[..., Any]:
        """A function that calls `fun` and tries again when the connection or channel fails.

        After a lost connection or closed channel `obj.revive(channel)` and `on_revive(channel)` get
        the new one. Errors in `retry_errors` are retried, too. `errback(error, seconds)` is told
        of each. `max_retries` is how often it tries again (None: for ever), the intervals are
        seconds as for `ensure_connection`, `jitter` is the random part of each wait, 0 to 1, and
        `timeout` ends it all. What remains is raised as `OperationalError` if it was a recoverable
        error, or else as it is.

        All this counts for a connection that `fun` is the first to need, too; but without
        `max_retries` and `timeout` that one is tried for `connect_timeout` seconds only.
        """
        policy = RetryPolicy(
            max_retries, interval_start, interval_step, interval_max, timeout, errback, on_revive,
            retry_errors or (), jitter,
        )  # fmt: skip

        def ensured(*args: Any, **kwargs: Any) -> Any:
            return self.call_by_policy(obj, partial(fun, *args, **kwargs), policy)

        ensured.__name__ = f"{getattr(fun, '__name__', 'call')}(ensured)"
        ensured.__doc__ = fun.__doc__
        return ensured

    def call_by_policy(self, obj: Any, call: Callable[[], Any], policy: RetryPolicy) -> Any:
        """Call until it does not fail, as often as a policy says: see `ensure`."""
        return self.retrying(partial(self._call_again, obj, call, policy), policy, policy.timeout)

    def _call_again(self, obj: Any, call: Callable[[], Any], policy: RetryPolicy) -> Any:
        intervals: Iterator[float] | None = None
        end = inf if policy.timeout is None else self.monotonic() + policy.timeout
        most = inf if policy.max_retries is None else policy.max_retries
        failed: BaseException | None = None
        wait = 0.0
        for retries in count():
            try:
                if failed is not None:  # what is lost while it comes back is lost once more
                    self._recover(obj, failed, policy, wait, retries)
                    failed = None  # it refers to this frame
                return call()
            except (
                *policy.retry_errors,
                *self.recoverable_connection_errors,
                *self.recoverable_channel_errors,
            ) as error:
                if retries >= most or self.monotonic() >= end:
                    if isinstance(error, policy.retry_errors):
                        raise
                    raise OperationalError(str(error)) from error
                failed = error
            assert failed is not None
            intervals = intervals or policy.intervals()
            wait = max(0.0, min(next(intervals), end - self.monotonic()))
            self._tell(failed, policy, wait)
        return None  # pragma: no cover -- count() does not end

    def _tell(self, error: BaseException, policy: RetryPolicy, wait: float) -> None:
        """Drop a lost connection, and call `errback`: what that raises ends all attempts."""
        if isinstance(error, self.recoverable_connection_errors):
            wait = 0
            if not self.connected:
                self.maybe_switch_next()
                self.collect()
        if policy.errback is not None:
            policy.errback(error, wait)

    def _recover(
        self, obj: Any, error: BaseException, policy: RetryPolicy, wait: float, retries: int
    ) -> None:
        """Do what it takes before a call can be tried again, for the `retries`th time."""
        if isinstance(error, self.recoverable_connection_errors):
            most = policy.max_retries
            self.ensure_connection(
                policy.errback, None if most is None else max(most - retries + 1, 1),
                policy.interval_start, policy.interval_step, policy.interval_max,
            )  # fmt: skip
        else:
            self.sleep(wait)
        channel = self.default_channel
        obj.revive(channel)
        if policy.on_revive is not None:
            policy.on_revive(channel)

    def autoretry(
        self, fun: Callable[..., Any], channel: Channel | None = None, **ensure_options: Any
    ) -> Callable[..., tuple[Any, Channel]]:
        """A function that calls `fun(*args, channel=…)` with the retries of `ensure`.

        It returns the result and the channel in use at the end.
        """
        revival = _RepeatedCall(self, fun, channel)
        return self.ensure(revival, revival, **ensure_options)

    def revive(self, new_channel: Channel) -> None:
        """Take a channel for the default one; the old one is closed."""
        old, self._default_channel = self._default_channel, new_channel
        if old is not None and old is not new_channel:
            self.maybe_close_channel(old)

    def maybe_close_channel(self, channel: Channel) -> None:
        """Close a channel, ignoring connection and channel errors."""
        try:
            channel.close()
        except self.connection_errors + self.channel_errors:
            pass

    # -- the end

    def clone(self, **kwargs: Any) -> Connection:
        """Another connection with the same settings, not connected; `kwargs` change some."""
        return Connection(**{**self.settings(), **kwargs})

    def release(self) -> None:
        """Close it, or give it back to its pool."""
        if self.pool is None:
            self._close()
        else:
            self.pool.release(self)

    def close(self) -> None:
        """The same as `release`."""
        self.release()

    def discard(self) -> None:
        """Take it out of its pool, if it is from one, and close it: it may be defective."""
        if self.pool is not None:
            self.pool.replace(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Release it; after an error one from a pool is not used again."""
        if exc_type is not None:
            self.discard()
        self.release()

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (self.settings(),)

    def __repr__(self) -> str:
        return f"<Connection: {self.as_uri()} at {id(self):#x}>"


BrokerConnection = Connection


class _RepeatedCall:
    """A call with a channel that can be exchanged between attempts."""

    def __init__(
        self, connection: Connection, fun: Callable[..., Any], channel: Channel | None
    ) -> None:
        self.connection = connection
        self.fun = fun
        self.channel = channel
        self.__name__ = getattr(fun, "__name__", "call")
        self.__doc__ = fun.__doc__

    def revive(self, channel: Channel) -> None:
        self.channel = channel

    def __call__(self, *args: Any, **kwargs: Any) -> tuple[Any, Channel]:
        if self.channel is None:
            self.channel = self.connection.default_channel
        return self.fun(*args, channel=self.channel, **kwargs), self.channel


def _destinations(
    hostname: str | Sequence[str] | EmbeddedBroker | None,
) -> tuple[list[str], EmbeddedBroker | None]:
    """The URLs in `Connection`'s first argument, or the broker that it is."""
    if hostname is None:
        return [], None
    if isinstance(hostname, str):
        return split_urls(hostname), None
    if hasattr(hostname, "connect"):
        return [], cast("EmbeddedBroker", hostname)
    return list(cast("Sequence[str]", hostname)), None  # type: ignore[redundant-cast]  # not to pyright


def _unpickled(info: dict[str, Any]) -> Connection:
    return Connection(**info)


def is_connection(obj: object) -> bool:
    """Whether it is a connection (and not a channel)."""
    return isinstance(obj, Connection)
