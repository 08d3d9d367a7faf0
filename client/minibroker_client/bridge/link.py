"""The settings of a link, their validation, and loading them from TOML.

Settings are validated without connecting. A TOML file has one `[[link]]` table for each link.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import date, time
from functools import partial
from hashlib import blake2b
from math import inf
from os import PathLike
from typing import Any, Literal, cast, get_args

from minibroker.common.advice import closest_match, did_you_mean, warn_user
from minibroker.common.safe_text import safe_message
from minibroker.common.urls import LOCAL_SCHEMES
from minibroker.common.userfiles import parse_toml, read_text
from minibroker.errors import PreconditionFailed
from minibroker.model.arguments import QueueDeclaration, parse_queue
from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.model.profile import get_profile
from minibroker.wire.amqp import encode_table

from ..connection import Connection
from ..network.dialling import TLS_OPTIONS
from ..settings.entry_points import BRIDGE
from ..settings.parameters import Parameters, destinations
from ..settings.records import RetrySettings
from ..settings.resolving import resolve_options, settings_for
from ..settings.spelling import suggest_keywords
from ..transport import get_end, is_end
from ..transport.base import EmbeddedBroker
from ..transport.property_records import to_field_table
from .extensions import BridgeOnlyTransport
from .locations import EndConnection, locations_of, parameters_of

logger = logging.getLogger("minibroker_client.bridge")
SIDES = "from", "to"
END_OPTION = "bridge_end"
"""The transport option that passes `(link, side)` to a bridge-only transport such as MQTT."""
NOTES_OPTION = "bridge_notes"
"""The transport option with a dictionary in which such a transport keeps state across
reconnects.
"""
HEARTBEAT = 6
"""The default heartbeat interval, in seconds. A dead network is detected after two intervals."""
DEFAULT_INTERVAL_START = 0.5
"""The default of `interval_start`, in seconds."""
Where = str | Sequence[str] | EmbeddedBroker
"""A URL, a list of URLs for failover, or an in-process broker."""
type Policy = Literal["retry", "drop", "dead-letter"]
"""How to handle an undeliverable message: retry it indefinitely, delete it, or dead-letter it
through the source queue's `x-dead-letter-exchange`.
"""
_TOML_NAMES = {"source": "from", "target": "to"}
"""The fields that have another name in TOML and on the command line. `from` is a Python keyword."""
_SETTING_HINTS = {**_TOML_NAMES, "from_options": "source_options", "to_options": "target_options"}
"""Likely mistakes in setting names, mapped to the name to suggest."""
_REQUIRED = ("from", "queue", "to", "exchange")


class LinkError(ValueError):
    """The configuration of a link or bridge is invalid.

    For an invalid setting, the message names the link, the setting and its value, without
    passwords.
    """

    def __init__(self, message: object = "") -> None:
        super().__init__(safe_message(message))


def _is_string(value: object) -> bool:
    return isinstance(value, str)


def _is_table(value: object) -> bool:
    return isinstance(value, Mapping)


def _are_strings(value: Any) -> bool:
    return isinstance(value, Collection) and not _is_string(value) and all(map(_is_string, value))


def _are_sides(value: Any) -> bool:
    return (
        value is None or isinstance(value, bool) or (_are_strings(value) and {*value} <= {*SIDES})
    )


def _is_number(value: Any) -> bool:
    if not isinstance(value, (int, float)) or isinstance(value, bool):
        return False
    return bool(0 <= value < 1 << 63 or value == inf)


_VALIDATORS: tuple[tuple[str, Callable[[Any], bool], tuple[str, ...]], ...] = (
    ("a string", _is_string, ("name",)),
    ("a string", lambda value: value is None or _is_string(value), ("routing_key",)),
    ("a queue name", lambda value: _is_string(value) and value != "", ("queue",)),
    ("an exchange name", _is_string, ("exchange",)),
    ("a table", _is_table, ("routing_keys", "match_headers", "bindings")),
    ("a table", _is_table, ("source_options", "target_options")),
    ("a table", lambda value: value is None or _is_table(value), ("queue_arguments",)),
    ("a table of strings", lambda value: _are_strings(value.values()), ("routing_keys",)),
    (
        "a table of strings or lists of strings",
        lambda value: all(_is_string(each) or _are_strings(each) for each in value.values()),
        ("bindings",),
    ),
    ("a list of strings", lambda value: value is None or _are_strings(value), ("allow_headers",)),
    ("a list of strings", _are_strings, ("deny_headers", "opposite")),
    ("a non-negative number", _is_number, ("interval_start", "interval_step", "interval_max")),
    ("a non-negative number", _is_number, ("rate", "lag_interval", "confirm_timeout", "jitter")),
    ("greater than 0", lambda value: value > 0, ("rate", "lag_interval", "confirm_timeout")),
    ("between 0 and 1", lambda value: value <= 1, ("jitter",)),
    (
        "a number of at least 1",
        lambda value: value is None or (_is_number(value) and value >= 1),
        ("burst",),
    ),
    (
        "an integer of at least 1",
        lambda value: _is_number(value) and isinstance(value, int) and value >= 1,
        ("confirm_window", "held_bytes"),
    ),
    (
        f"one of {', '.join(get_args(Policy.__value__))}",
        lambda value: value in get_args(Policy.__value__),
        ("unroutable", "unfit"),
    ),
    ("true or false", lambda value: isinstance(value, bool), ("persistent",)),
    ("true, false or a list of 'from' and 'to'", _are_sides, ("declare",)),
)
"""`(expected value, predicate, setting names)` triples, in the order in which they are checked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BridgeLink:
    """The settings of one link, which forwards from a source queue to a target exchange.

    Each attribute is a keyword argument of the constructor. The settings are validated when the
    link is created, without connecting. Times are in seconds. Pass the link to `Bridge` to run it.

    Raises:
        LinkError: A setting is invalid, or two settings conflict.
    """

    source: Where = field(repr=False)
    """The broker to consume from: a URL, a list of URLs for failover, or a `Broker`. Configure TLS
    in the URL: `amqps://host/?ssl_ca_certs=ca.pem&ssl_certfile=me.pem&ssl_keyfile=me.key`.
    """
    queue: str
    """The source queue, or the topic filter for MQTT. A forwarded message is removed from the queue
    only after the target has confirmed it.
    """
    target: Where = field(repr=False)
    """The broker to publish to: a URL, a list of URLs for failover, or a `Broker`."""
    exchange: str
    """The target exchange. `""` is the default exchange, which routes by queue name."""
    name: str = ""
    """The name of the link in health reports, logs and the loop-prevention header. It should be
    unique among all links that a message can pass through. The default is derived from the queue,
    the exchange and both URLs.
    """
    routing_key: str | None = None
    """The routing key for all forwarded messages. If unset, `routing_keys` applies, and a message
    that matches no entry there keeps its routing key.
    """
    routing_keys: Mapping[str, str] = field(default_factory=dict)
    """Maps routing keys or topic patterns to new routing keys. An exact match takes precedence,
    followed by the first matching pattern.
    """
    match_headers: Mapping[str, Any] = field(default_factory=dict)
    """Forward only messages that have all of these header values. Other messages are deleted at the
    source.
    """
    allow_headers: Sequence[str] | None = None
    """The headers to forward. Names may contain `*`, as in `x-app-*`. If unset, all headers are
    forwarded.
    """
    deny_headers: Sequence[str] = ()
    """The headers to remove. Names may contain `*`. Takes precedence over `allow_headers`."""
    opposite: Sequence[str] = ()
    """The names of links in the opposite direction. A message that has passed through one of them
    is deleted at the source instead of being sent back.
    """
    persistent: bool = True
    """Publish every message as persistent, so that a durable queue stores it. If false, each
    message keeps its delivery mode, and one with MQTT's QoS 0 is transient.
    """
    queue_arguments: Mapping[str, Any] | None = None
    """Declare the source queue as durable, with these arguments. Use `x-max-length-bytes` to limit
    disk usage, and `x-overflow` to choose which messages are discarded. On MiniBroker, you can
    change these limits later. If the queue differs in any other way, the link fails.
    """
    bindings: Mapping[str, str | Sequence[str]] = field(default_factory=dict)
    """Bindings of the source queue, as a mapping from an exchange name to one binding key or a list
    of keys. The queue and the exchanges are declared as durable if they are missing. A missing
    exchange is created as a topic exchange. A binding that you remove here is removed from the
    queue.
    """
    declare: bool | Sequence[str] | None = None
    """The sides on which to declare missing topology, as durable. `["from"]` declares the source
    queue. `["to"]` declares the target exchange as a topic exchange or, for the default exchange,
    the queues named in `routing_key` or `routing_keys`. `True` means both sides. If unset, neither
    side is declared, except that `minibroker bridge` declares in a `file://` target. The link waits
    for anything else that is missing, unless `bindings` or `queue_arguments` describes the source
    queue.
    """
    confirm_window: int = 1000
    """The maximum number of unconfirmed messages. Set it to 1 to preserve the order even when the
    target temporarily rejects a message.
    """
    confirm_timeout: float = 30
    """Seconds to wait for a confirm before the link reconnects and republishes the unconfirmed
    messages. The timeout is extended for large messages, which take longer to send.
    """
    held_bytes: int = 16 << 20
    """The maximum total size, in bytes, of the messages that the link has read but not settled. A
    single message may exceed this limit.
    """
    rate: float = inf
    """The maximum number of messages to forward per second."""
    burst: float | None = None
    """The number of messages that may be sent at once after an idle period, when `rate` is set. The
    default is a tenth of `rate`, and at least 1.
    """
    unroutable: Policy = "retry"
    """How to handle a message that the target routes to no queue, or whose MQTT 5 topic has no
    subscribers: `"retry"`, `"drop"` or `"dead-letter"`.
    """
    unfit: Policy = "retry"
    """How to handle a message that the target can never accept, such as an oversized one:
    `"retry"`, `"drop"` or `"dead-letter"`.
    """
    interval_start: float = DEFAULT_INTERVAL_START
    """Seconds to wait before the first retry, when the source or target is unreachable or returns
    an error.
    """
    interval_step: float = 1
    """Seconds added to the delay for each further retry."""
    interval_max: float = 30
    """The maximum delay between retries, in seconds."""
    jitter: float = 0.5
    """The fraction of each retry delay that is randomized, from 0 to 1."""
    lag_interval: float = 1
    """Seconds between measurements of the lag, the number of messages waiting at the source. An
    idle link measures it at most every 10 seconds.
    """
    source_options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The `transport_options` for the connection to the source."""
    target_options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The `transport_options` for the connection to the target."""

    def __post_init__(self) -> None:
        is_unnamed = not self.name
        if is_unnamed:
            object.__setattr__(self, "name", f"{self.queue}->{self.exchange or 'default'}")
        try:
            _check_settings(self)
            digest = self._check_ends()
            _check_conflicts(self)
        except ValueError as error:
            raise LinkError(f"link {self.name!r}: {error}") from None
        if is_unnamed:
            object.__setattr__(self, "name", f"{self.name}-{digest}")

    def _check_ends(self) -> str:
        """Validate both URLs and their options now, so that errors surface before connecting.

        Returns:
            A digest of the two URLs, for the default link name.
        """
        digest = blake2b(digest_size=4)
        ends = ("from", self.source, self.source_options), ("to", self.target, self.target_options)
        for side, where, options in ends:
            try:
                connection = self._checked_connection(side, where, options)
            except (ValueError, ImportError) as error:
                raise ValueError(f"{side}: {error}") from None
            digest.update(connection.parameters.stable_uri().encode())
            if side == "to" and not connection.capabilities.confirms:
                raise ValueError(
                    f"to: {connection.as_uri()} does not support publisher confirms, which a "
                    "bridge requires"
                )
        return digest.hexdigest()

    def _checked_connection(
        self, side: str, where: Where, options: Mapping[str, Any]
    ) -> Connection:
        try:
            connection = self._connection(side, where, options, warn=True)
            locations_of(connection)
        except (TypeError, OverflowError) as error:
            # These errors do not name the option, so try each option alone.
            for name in options if len(options) > 1 else ():
                self._checked_connection(side, where, {name: options[name]})
            subject = f"option {', '.join(map(repr, options))}" if options else "the URL"
            raise ValueError(f"{subject} has an invalid value: {error}") from None
        return connection

    def _source_connection(self) -> Connection:
        """Create an unopened connection to the source."""
        return self._connection("from", self.source, self.source_options)

    def _target_connection(self) -> Connection:
        """Create an unopened connection to the target."""
        return self._connection("to", self.target, self.target_options)

    def _connection(
        self, side: str, where: Where, options: Mapping[str, Any], warn: bool = False
    ) -> Connection:
        urls, broker = destinations(where)
        base = Parameters(None, transport="amqp" if urls else "memory", broker=broker)
        base = base.with_options(options)
        endpoints = [base.with_url(url) for url in urls] or [base]
        _check_tls_options(endpoints, options)
        options = resolve_options(options, endpoints, warn)
        if warn:
            BRIDGE.check(options, settings_for(options, endpoints))
        options |= BRIDGE.overrides
        for name in ("errback", "callback"):
            if options.get(name) is not None:
                options[name] = partial(self._call_logging_errors, name, options[name])
        connection = EndConnection(where, transport_options=options, heartbeat=HEARTBEAT)
        for endpoint in parameters_of(connection):
            if is_end(endpoint.transport):
                connection.transport_options[END_OPTION] = self, side
                connection.transport_options.setdefault(NOTES_OPTION, {})
                transport = cast("BridgeOnlyTransport", get_end(endpoint.transport))
                transport.check(
                    replace(endpoint, password=None).address(connection.transport_options)
                )
        if warn:
            _check_mqtt_side(side, endpoints, options)
        return connection

    def _call_logging_errors(
        self, option: str, function: Callable[..., object], *args: Any
    ) -> None:
        try:
            function(*args)
        except Exception:  # the link's thread has no caller to receive the error
            logger.exception("bridge %s: error in the transport option %r", self.name, option)

    def _retry_settings(self) -> RetrySettings:
        return RetrySettings(
            self.interval_start, self.interval_step, self.interval_max, self.jitter
        )

    def _burst_size(self) -> float:
        """Return `burst`, or its default if it is unset."""
        return self.burst if self.burst is not None else max(1.0, self.rate / 10)


def sides_to_declare(link: BridgeLink) -> tuple[str, ...]:
    """Return the sides, `"from"` and `"to"`, that the link's `declare` setting selects."""
    if isinstance(link.declare, bool) or link.declare is None:
        return SIDES if link.declare else ()
    return tuple(link.declare)


def _check_settings(link: BridgeLink) -> None:
    """Raise `ValueError` for the first setting that has an invalid type or value."""
    for expected, is_valid, settings in _VALIDATORS:
        for setting in settings:
            value = getattr(link, setting)
            if not is_valid(value):
                raise ValueError(f"{setting} must be {expected}, got {value!r}")
    for side, where in (("from", link.source), ("to", link.target)):
        is_wrong_list = isinstance(where, (list, tuple)) and not _are_strings(where)
        if is_wrong_list or isinstance(where, (int, float, Mapping, date, time)) or not where:
            raise ValueError(f"{side} must be a URL, got {where!r}")


def _check_mqtt_side(side: str, endpoints: list[Parameters], options: Mapping[str, Any]) -> None:
    """Warn about the MQTT options that only the other side of a link, or only MQTT 5, supports."""
    for given in (each.options(options) for each in endpoints if is_end(each.transport)):
        if side == "from" and given.get("retain"):
            warn_user("the option 'retain' is ignored: it applies only to an MQTT target")
        if "state_expiry" in given and (side == "to" or given.get("protocol") == "3.1.1"):
            warn_user("the option 'state_expiry' is ignored: it applies only to an MQTT 5 source")


def _check_tls_options(endpoints: list[Parameters], options: Mapping[str, Any]) -> None:
    """Raise `ValueError` for an unknown TLS option."""
    for given in (options.get("ssl"), *(endpoint.ssl for endpoint in endpoints)):
        for name in given if isinstance(given, Mapping) else ():
            if name not in TLS_OPTIONS:
                known = (
                    did_you_mean(str(name), TLS_OPTIONS)
                    or f" (valid options: {sorted(TLS_OPTIONS)})"
                )
                raise ValueError(f"unknown TLS option {name!r}{known}")


def _check_conflicts(link: BridgeLink) -> None:
    """Raise `ValueError` if settings conflict with each other, or `queue_arguments` is invalid."""
    if link.interval_start != DEFAULT_INTERVAL_START and link.interval_start > link.interval_max:
        raise ValueError(
            f"interval_start ({link.interval_start}) must not exceed interval_max "
            f"({link.interval_max})"
        )
    for setting in ("queue_arguments", "bindings"):
        if link.declare is False and getattr(link, setting):
            raise ValueError(f"{setting} cannot be used with declare = false")
    _check_arguments(link)


def _check_arguments(link: BridgeLink) -> None:
    arguments = link.queue_arguments
    if not arguments:
        return
    for name in arguments:
        hint = "" if name in QUEUE_ARGUMENTS else did_you_mean(str(name), QUEUE_ARGUMENTS)
        if hint:
            raise ValueError(f"queue_arguments: unknown argument {name!r}{hint}")
    try:
        encode_table(to_field_table(arguments))
    except (TypeError, ValueError) as error:
        raise ValueError(f"queue_arguments: {error}") from None
    if arguments.get("x-queue-type") == "stream":
        raise ValueError(
            "queue_arguments: a stream cannot be a source, because acks do not remove its "
            "messages; use a classic or quorum queue"
        )
    if link._source_connection().parameters.transport in LOCAL_SCHEMES:
        declared = QueueDeclaration(link.queue, durable=True, arguments=dict(arguments))
        try:
            parse_queue(declared, get_profile())
        except PreconditionFailed as error:
            raise ValueError(f"queue_arguments: {error}") from None
    rejects = "dead-letter" in {link.unfit, link.unroutable}
    again = arguments.get("x-dead-letter-routing-key", link.queue) == link.queue
    if rejects and again and arguments.get("x-dead-letter-exchange") == "":
        raise ValueError(
            f"queue_arguments: dead-lettered messages would return to {link.queue!r}; set "
            "'x-dead-letter-routing-key' to another queue"
        )


BridgeLink.__init__ = suggest_keywords(BridgeLink.__init__)  # type: ignore[method-assign]  # generated


def read_links(path: str | PathLike[str]) -> list[BridgeLink]:
    """Read links from a TOML file that has one `[[link]]` table per link.

    The keys are the attributes of `BridgeLink`, except that `source` is `from` and `target` is
    `to`.

    Args:
        path: The path of the file.

    Returns:
        The links, in the order of the file.

    Raises:
        LinkError: The file is not valid TOML, defines no links, or has an invalid setting.
        OSError: The file cannot be read.
    """
    try:
        read = parse_toml(read_text(path))
    except ValueError as error:  # invalid TOML, or invalid text encoding
        raise LinkError(f"{path}: {error}") from None
    unknown = sorted(set(read) - {"link"})
    if unknown:
        raise LinkError(f"{path}: unknown key {unknown[0]!r} (expected only [[link]] tables)")
    tables = read.get("link")
    if isinstance(tables, Mapping):
        raise LinkError(f"{path}: [link] must be written with double brackets: [[link]]")
    if not isinstance(tables, list) or not tables:
        raise LinkError(f"{path}: no [[link]] table found")
    try:
        return [link_from_table(table) for table in tables]
    except LinkError as error:
        raise LinkError(f"{path}: {error}") from None


def link_from_table(table: Any) -> BridgeLink:
    """Create a link from a `[[link]]` table. Raises `LinkError` if the table is invalid."""
    if not isinstance(table, Mapping):
        raise LinkError(f"a link must be a table, got {table!r}")
    named = f"link {table['name']!r}" if "name" in table else "unnamed link"
    known = {_TOML_NAMES.get(each.name, each.name) for each in fields(BridgeLink)}
    for setting in sorted(table):
        if setting not in known:
            suggestion = _SETTING_HINTS.get(str(setting)) or closest_match(str(setting), known)
            more = (
                ", ".join(sorted(known)) if suggestion is None else f"did you mean {suggestion!r}?"
            )
            raise LinkError(f"{named}: unknown setting {setting!r} ({more})")
    for setting in _REQUIRED:
        if setting not in table:
            raise LinkError(f"{named}: {setting!r} is missing")
    field_names = {called: setting for setting, called in _TOML_NAMES.items()}
    settings = {field_names.get(str(each), str(each)): value for each, value in table.items()}
    return BridgeLink(**settings)
