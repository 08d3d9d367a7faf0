"""The settings of a link: from where it forwards, to where, and how. They are checked without
connecting, and may come from a TOML file with a table `[[link]]` for each link.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from hashlib import blake2b
from math import inf
from os import PathLike
from typing import Any, Literal, get_args

from minibroker.common.advice import meant, nearest
from minibroker.common.userfiles import read_text
from minibroker.errors import PreconditionFailed
from minibroker.model.arguments import QueueDeclaration, parse_queue
from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.model.profile import get_profile

from ..connection import Connection
from ..resilience.retry import RetryPolicy
from ..settings.options import KOMBUS, OPTIONS, family_of
from ..settings.spelling import spelled
from ..transport import get_end, is_end
from ..transport.base import EmbeddedBroker
from ..transport.dialling import TLS_OPTIONS
from .places import EndConnection, parameters_of

SIDES = "from", "to"
END = "bridge_end"
"""The transport option that tells a transport for bridges only whose end it is: link and side."""
NOTES = "bridge_notes"
"""The option with a dictionary, in which that transport keeps notes for its next connection."""
HEARTBEAT = 6
"""Seconds, unless the URL or an option says others: a silent network is noticed after two."""
FIRST_WAIT = 0.5
"""The default of `interval_start`."""
_SCHEMES = frozenset(scheme for option in OPTIONS for scheme in option.where.split())
"""Schemes whose options are all known."""
_OURS = frozenset({"file", "memory"})
"""Schemes whose broker is in this process."""
Where = str | Sequence[str] | EmbeddedBroker
"""A URL, several to fail over between, or a broker of this process."""
Policy = Literal["retry", "drop", "dead-letter"]
"""What becomes of a message that cannot be delivered: it is tried until it can be, deleted, or
dead-lettered at the source (by the source queue's own `x-dead-letter-exchange`)."""
_CALLED = {"source": "from", "target": "to"}
"""What two settings are called in a file, and on the command line: words that Python keeps."""
_ALSO = {**_CALLED, "from_options": "source_options", "to_options": "target_options"}
"""Names that are easily taken for a setting's, and the setting's."""
_REQUIRED = ("from", "queue", "to", "exchange")


class LinkError(ValueError):
    """A setting that cannot be used. The text names the link, the setting and its value."""


def _is_text(value: object) -> bool:
    return isinstance(value, str)


def _is_table(value: object) -> bool:
    return isinstance(value, Mapping)


def _are_texts(value: Any) -> bool:
    return isinstance(value, Collection) and not _is_text(value) and all(map(_is_text, value))


def _are_sides(value: Any) -> bool:
    return value is None or isinstance(value, bool) or (_are_texts(value) and {*value} <= {*SIDES})


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and value >= 0


_WANTED: tuple[tuple[str, Callable[[Any], bool], tuple[str, ...]], ...] = (
    ("a text", _is_text, ("name",)),
    ("a text", lambda value: value is None or _is_text(value), ("routing_key",)),
    ("the name of a queue", lambda value: _is_text(value) and value != "", ("queue",)),
    ("the name of an exchange", _is_text, ("exchange",)),
    ("a table", _is_table, ("routing_keys", "match_headers", "bindings")),
    ("a table", _is_table, ("source_options", "target_options")),
    ("a table", lambda value: value is None or _is_table(value), ("queue_arguments",)),
    ("a table of texts", lambda value: _are_texts(value.values()), ("routing_keys",)),
    (
        "a table of texts, or of lists of them",
        lambda value: all(_is_text(each) or _are_texts(each) for each in value.values()),
        ("bindings",),
    ),
    ("a list of texts", lambda value: value is None or _are_texts(value), ("allow_headers",)),
    ("a list of texts", _are_texts, ("deny_headers", "opposite")),
    ("a number of 0 or more", _is_number, ("interval_start", "interval_step", "interval_max")),
    ("a number of 0 or more", _is_number, ("rate", "lag_interval", "confirm_timeout", "jitter")),
    ("a number above 0", lambda value: value > 0, ("rate", "lag_interval", "confirm_timeout")),
    ("a number from 0 to 1", lambda value: value <= 1, ("jitter",)),
    (
        "a number of 1 or more",
        lambda value: value is None or (_is_number(value) and value >= 1),
        ("burst",),
    ),
    (
        "a whole number of 1 or more",
        lambda value: _is_number(value) and isinstance(value, int) and value >= 1,
        ("confirm_window", "held_bytes"),
    ),
    (
        f"one of {', '.join(get_args(Policy))}",
        lambda value: value in get_args(Policy),
        ("unroutable", "unfit"),
    ),
    ("true, false or a list of 'from' and 'to'", _are_sides, ("declare",)),
)
"""What settings have to be, in the order in which that is looked at."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BridgeLink:
    """One link, checked when made: `LinkError` names what is wrong. Times are seconds."""

    source: Where = field(repr=False)
    """Where messages are taken from: a URL, several to fail over between, or a `Broker`. TLS is
    said in the URL: `amqps://host/?ssl_ca_certs=ca.pem&ssl_certfile=me.pem&ssl_keyfile=me.key`."""
    queue: str
    """Read from; it is deleted from only when the target has confirmed."""
    target: Where = field(repr=False)
    """Where they go, in the same form."""
    exchange: str
    """Published to; "" is the default exchange, where the routing key is a queue's name."""
    name: str = ""
    """Names it in health, logs, and the header that prevents loops, so it should be unique among
    all bridges that messages may meet. By default made of queue, exchange and the two ends."""
    routing_key: str | None = None
    """For all messages; None: as `routing_keys` say, or else each keeps its own."""
    routing_keys: Mapping[str, str] = field(default_factory=dict)
    """From a routing key, or a pattern as topic exchanges know them, to the new key. The exact key
    wins, then the first pattern that matches."""
    match_headers: Mapping[str, Any] = field(default_factory=dict)
    """Only messages with these headers are forwarded; others are deleted at the source."""
    allow_headers: Sequence[str] | None = None
    """The headers that go along (None: all); names may have `*`, as in `x-app-*`."""
    deny_headers: Sequence[str] = ()
    """Headers that do not."""
    opposite: Sequence[str] = ()
    """Names of links that go the other way: what came by one of them does not go back."""
    queue_arguments: Mapping[str, Any] | None = None
    """Declare the source queue, durable, with these arguments. Its `x-max-length-bytes` and
    `x-overflow` are what bounds the disk, and says what gives way. None: others declare it."""
    bindings: Mapping[str, str | Sequence[str]] = field(default_factory=dict)
    """Exchanges at the source with the binding key, or several, by which they lead to the queue.
    All of it is declared, durable; an exchange that is not there becomes a topic exchange."""
    declare: bool | Sequence[str] | None = None
    """Where to make what is missing, durable: `["from"]`, the queue; `["to"]`, the exchange, as a
    topic exchange, or with "" the queues that `routing_key` and `routing_keys` name; True, both.
    None: nowhere, but the command `minibroker bridge` does it in `file://` directories."""
    confirm_window: int = 1000
    """How many messages may wait for their confirm. 1 keeps the order even when the target refuses
    one of them for a while."""
    confirm_timeout: float = 30
    """Seconds after which a confirm that does not come is a fault: the link connects again, and
    repeats what has none. What is large, and slow to send, has more."""
    held_bytes: int = 16 << 20
    """How many bytes of messages the link may have read and not settled; one of any size may."""
    rate: float = inf
    """Messages per second, at most."""
    burst: float | None = None
    """How many of them may go at once after a pause; by default what comes in a tenth second."""
    unroutable: Policy = "retry"
    """What becomes of a message that no queue takes at the target."""
    unfit: Policy = "retry"
    """What becomes of a message that the target never takes, such as one that is too large."""
    interval_start: float = FIRST_WAIT
    """The first wait when a side is away or refuses."""
    interval_step: float = 1
    """How much each further wait is longer."""
    interval_max: float = 30
    """The longest wait."""
    jitter: float = 0.5
    """The part of each wait, 0 to 1, that is random."""
    lag_interval: float = 1
    """Between two looks at how many messages wait."""
    source_options: Mapping[str, Any] = field(default_factory=dict)
    """`transport_options` of the connection to the source."""
    target_options: Mapping[str, Any] = field(default_factory=dict)
    """The same for the target."""

    def __post_init__(self) -> None:
        is_unnamed = not self.name
        if is_unnamed:
            object.__setattr__(self, "name", f"{self.queue}->{self.exchange or 'default'}")
        try:
            _check_settings(self)
            digest = self._check_ends()
            _check_together(self)
        except ValueError as error:
            raise LinkError(f"link {self.name!r}: {error}") from None
        if is_unnamed:
            object.__setattr__(self, "name", f"{self.name}-{digest}")

    def _check_ends(self) -> str:
        """What cannot be connected to must not wait for the first attempt. Returns a digest."""
        digest = blake2b(digest_size=4)
        for side, make in (("from", self.source_connection), ("to", self.target_connection)):
            try:
                connection = make()
            except (ValueError, ImportError) as error:
                raise ValueError(f"{side}: {error}") from None
            digest.update(connection.as_uri().encode())
            if side == "to" and not connection.capabilities.confirms:
                raise ValueError(f"to: {connection.as_uri()} does not confirm what it takes")
        return digest.hexdigest()

    def source_connection(self) -> Connection:
        """A connection to the source, not connected."""
        return self._connection("from", self.source, self.source_options)

    def target_connection(self) -> Connection:
        """A connection to the target, not connected."""
        return self._connection("to", self.target, self.target_options)

    def _connection(self, side: str, where: Where, options: Mapping[str, Any]) -> Connection:
        _check_options(EndConnection(where), options)
        connection = EndConnection(where, transport_options=options, heartbeat=HEARTBEAT)
        for place in parameters_of(connection):
            if is_end(place.transport):
                connection.transport_options[END] = self, side
                connection.transport_options.setdefault(NOTES, {})
                transport: Any = get_end(place.transport)
                transport.check(replace(place, password=None).address(connection.transport_options))
        return connection

    def retry_policy(self) -> RetryPolicy:
        """How long to wait between attempts."""
        return RetryPolicy(
            None, self.interval_start, self.interval_step, self.interval_max, jitter=self.jitter
        )

    def tokens(self) -> float:
        """How many messages may go at once."""
        return self.burst if self.burst is not None else max(1.0, self.rate / 10)


def sides(link: BridgeLink) -> tuple[str, ...]:
    """The ends at which a link makes what is missing."""
    if isinstance(link.declare, bool) or link.declare is None:
        return SIDES if link.declare else ()
    return tuple(link.declare)


def _check_settings(link: BridgeLink) -> None:
    """`ValueError` for the first setting that is wrong in itself."""
    for wanted, is_it, settings in _WANTED:
        for setting in settings:
            value = getattr(link, setting)
            if not is_it(value):
                raise ValueError(f"{setting} is {value!r}, not {wanted}")
    for side, where in (("from", link.source), ("to", link.target)):
        is_wrong_list = isinstance(where, (list, tuple)) and not _are_texts(where)
        if is_wrong_list or isinstance(where, (bool, int, float, Mapping)) or not where:
            raise ValueError(f"{side} is {where!r}, not a URL")


def _check_options(connection: Connection, options: Mapping[str, Any]) -> None:
    """`ValueError` for what is misspelled in the transport options of one end.

    What a transport that is not ours reads is not known.
    """
    places = parameters_of(connection)
    families = {family_of(each.transport) for each in places}
    if families <= _SCHEMES:
        mine = [option.name for option in OPTIONS if option.is_for_any(families)]
        for name in options:
            if not any(name == option.name for option in (*OPTIONS, *KOMBUS)):
                raise ValueError(f"unknown option {name!r}{meant(str(name), mine)}")
    for given in (options.get("ssl"), *(place.ssl for place in places)):
        for name in given if isinstance(given, Mapping) else ():
            if name not in TLS_OPTIONS:
                known = meant(str(name), TLS_OPTIONS) or f" (there is: {sorted(TLS_OPTIONS)})"
                raise ValueError(f"unknown TLS option {name!r}{known}")


def _check_together(link: BridgeLink) -> None:
    """Settings that are each fine, and do not go together. `ValueError` names them."""
    if link.interval_start != FIRST_WAIT and link.interval_start > link.interval_max:
        raise ValueError(
            f"interval_start is {link.interval_start}, more than interval_max ({link.interval_max})"
        )
    for setting in ("queue_arguments", "bindings"):
        if link.declare is False and getattr(link, setting):
            raise ValueError(f"declare is false, and {setting} are to be declared")
    _check_arguments(link)


def _check_arguments(link: BridgeLink) -> None:
    arguments = link.queue_arguments
    if not arguments:
        return
    for name in arguments:
        like = "" if name in QUEUE_ARGUMENTS else meant(str(name), QUEUE_ARGUMENTS)
        if like:
            raise ValueError(f"queue_arguments: no queue reads {name!r}{like}")
    if arguments.get("x-queue-type") == "stream":
        raise ValueError("queue_arguments: a stream keeps what is forwarded: take another queue")
    if link.source_connection().parameters.transport in _OURS:
        declared = QueueDeclaration(link.queue, durable=True, arguments=dict(arguments))
        try:
            parse_queue(declared, get_profile())
        except PreconditionFailed as error:
            raise ValueError(f"queue_arguments: {error}") from None
    rejects = "dead-letter" in {link.unfit, link.unroutable}
    again = arguments.get("x-dead-letter-routing-key", link.queue) == link.queue
    if rejects and again and arguments.get("x-dead-letter-exchange") == "":
        raise ValueError(
            f"queue_arguments: dead letters come back into {link.queue!r}: "
            "name another queue by 'x-dead-letter-routing-key'"
        )


BridgeLink.__init__ = spelled(BridgeLink.__init__)  # type: ignore[method-assign]  # of a dataclass


def read_links(path: str | PathLike[str]) -> list[BridgeLink]:
    """The links of a file. `LinkError` names what is wrong, `OSError` says it cannot be read."""
    try:
        read = tomllib.loads(read_text(path))
    except ValueError as error:  # what is no TOML, and no text
        raise LinkError(f"{path}: {error}") from None
    unknown = sorted(set(read) - {"link"})
    if unknown:
        raise LinkError(f"{path}: unknown key {unknown[0]!r} (there is: [[link]])")
    tables = read.get("link")
    if isinstance(tables, Mapping):
        raise LinkError(f"{path}: [link] is to be written with two brackets: [[link]]")
    if not isinstance(tables, list) or not tables:
        raise LinkError(f"{path}: no [[link]]")
    try:
        return [link_from(table) for table in tables]
    except LinkError as error:
        raise LinkError(f"{path}: {error}") from None


def link_from(table: Any) -> BridgeLink:
    """A link from its settings as a file has them. `LinkError` names what is wrong."""
    if not isinstance(table, Mapping):
        raise LinkError(f"a link is a table, not {table!r}")
    named = f"link {table['name']!r}" if "name" in table else "a link"
    known = {_CALLED.get(each.name, each.name) for each in fields(BridgeLink)}
    for setting in sorted(table):
        if setting not in known:
            like = _ALSO.get(str(setting)) or nearest(str(setting), known)
            more = ", ".join(sorted(known)) if like is None else f"did you mean {like!r}?"
            raise LinkError(f"{named}: unknown setting {setting!r} ({more})")
    for setting in _REQUIRED:
        if setting not in table:
            raise LinkError(f"{named}: {setting!r} is missing")
    back = {called: setting for setting, called in _CALLED.items()}
    settings = {back.get(str(each), str(each)): value for each, value in table.items()}
    return BridgeLink(**settings)
