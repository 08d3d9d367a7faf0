"""Validation and error texts for declaring, binding and deleting.

All checks run before any state changes. They include that the arguments can be encoded, whether or
not the broker has a data directory. Source: AMQP 0-9-1 sections 1.6 and 1.7; RabbitMQ's
`rabbit_channel` and `rabbit_amqqueue`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from ..errors import AccessRefused, NotFound, PreconditionFailed, ResourceLocked
from ..jobs.names import part_named
from ..wire.amqp import encode_table
from ..wire.fields import Table, copy_table
from ..wire.properties import PSEUDO_QUEUE
from .access import AnswerPending, ResourceKind
from .arguments import (
    QueueDeclaration,
    check_equivalent_exchange,
    check_equivalent_queue,
    parse_queue,
)
from .direct_reply import is_reply_address
from .exchanges import Binding, Exchange, ExchangeDeclaration, check_type
from .exchanges.delayed import purge_timer
from .exchanges.direct import default_exchange_error
from .exchanges.exchange import parse_alternate_exchange
from .limits import check_exchange_limits, check_queue_limits
from .profile import with_profile_hint
from .queues import BaseQueue
from .queues.restrictions import check_delete, check_purge

if TYPE_CHECKING:
    from .connection import Connection
    from .vhost import VHost

MAX_NAME_BYTES = 255
"""Maximum length of a short string, in UTF-8 bytes (AMQP 0-9-1 section 4.2.5.3)."""
RESERVED_PREFIX = "amq."


def encode_utf8(label: str, text: str) -> bytes:
    """Encode a string as UTF-8, or raise a `TypeError` or `ValueError` that mentions `label`."""
    if not isinstance(text, str):
        raise TypeError(f"{label} must be a str, not {text!r}")
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{label} {text!r} cannot be encoded as UTF-8") from None


def check_name(label: str, name: str) -> str:
    """Check that a name or routing key is a valid AMQP short string, and return it.

    Raises a `TypeError`, `ValueError` or `PreconditionFailed` that mentions `label`.
    """
    if len(encode_utf8(label, name)) > MAX_NAME_BYTES:
        raise PreconditionFailed(f"{label} '{name}' is longer than {MAX_NAME_BYTES} bytes")
    return name


def normalize_name(label: str, name: str) -> str:
    """Validate a name with `check_name` and strip its CR and LF characters.

    RabbitMQ strips them from names in declarations, bindings and deletions (semantics.md 24).
    """
    return check_name(label, name).replace("\r", "").replace("\n", "")


class Declarations:
    """Validates and executes client requests on one virtual host's exchanges and queues."""

    def __init__(self, vhost: VHost) -> None:
        self.vhost = vhost

    # -- Lookups

    def _in_vhost(self) -> str:
        return f"in vhost '{self.vhost.name}'"

    def exchange(self, name: str) -> Exchange:
        """Return the named exchange, or raise `NotFound`."""
        try:
            return self.vhost.exchanges[name]
        except KeyError:
            raise NotFound(f"no exchange '{name}' {self._in_vhost()}") from None

    def check_publishable(self, name: str) -> None:
        """Raise `NotFound` if the exchange does not exist, or `AccessRefused` if it is internal."""
        if self.exchange(name).internal:
            raise AccessRefused(f"cannot publish to internal exchange '{name}' {self._in_vhost()}")

    def queue(self, name: str, connection: Connection) -> BaseQueue:
        """Return the named queue for use by a connection.

        Raises `NotFound` if it does not exist, or `ResourceLocked` if it is exclusive to another
        connection.
        """
        queue = self.any_queue(name)
        if queue.owner is not None and queue.owner is not connection:
            raise self._locked_error(name)
        return queue

    def any_queue(self, name: str) -> BaseQueue:
        """Return the named queue regardless of its owner, or raise `NotFound`."""
        try:
            return self.vhost.queues[name]
        except KeyError:
            raise NotFound(f"no queue '{name}' {self._in_vhost()}") from None

    def _locked_error(self, name: str) -> ResourceLocked:
        return ResourceLocked(
            f"cannot obtain exclusive access to locked queue '{name}' {self._in_vhost()}. "
            "It could be originally declared on another connection or the exclusive property "
            "value does not match that of the original declaration."
        )

    # -- Exchanges

    def declare_exchange(
        self, declaration: ExchangeDeclaration, connection: Connection, passive: bool
    ) -> None:
        """Create an exchange, or verify that an equivalent one exists (`exchange.declare`)."""
        name = declaration.name = normalize_name("exchange name", declaration.name)
        if not name:
            raise default_exchange_error()
        if passive:
            self._check_passive("exchange", name, connection)
            try:
                self.exchange(name)
            except NotFound as error:
                error._is_passive = True
                raise
            return
        check_type(declaration.type, self.vhost.profile)
        connection.access.check("configure", "exchange", name)
        current = self.vhost.exchanges.get(name)
        if current is not None:
            check_equivalent_exchange(current, declaration, self.vhost.name)
            return
        _check_not_reserved("exchange", name)
        encode_table(declaration.arguments)
        alternate = parse_alternate_exchange(declaration.arguments, name, self.vhost.name)
        if alternate is not None:
            connection.access.check("read", "exchange", name)
            connection.access.check("write", "exchange", alternate)
        check_exchange_limits(self.vhost, name)
        self._check_memory(f"exchange '{name}'")
        declaration.arguments = copy_table(declaration.arguments)
        self.vhost.add_exchange(declaration)

    def delete_exchange(self, name: str, connection: Connection, if_unused: bool) -> None:
        """Delete an exchange if it exists (`exchange.delete`)."""
        name = normalize_name("exchange name", name)
        if not name:
            raise default_exchange_error()
        if name.startswith(RESERVED_PREFIX):
            raise AccessRefused(
                f"deletion of system exchange '{name}' {self._in_vhost()} not allowed"
            )
        connection.access.check("configure", "exchange", name)
        exchange = self.vhost.exchanges.get(name)
        if exchange is None:
            return
        if if_unused and exchange.is_bound:
            raise PreconditionFailed(f"exchange '{name}' {self._in_vhost()} in use")
        self.vhost.remove_exchange(exchange)

    # -- Queues

    def declare_queue(
        self, declaration: QueueDeclaration, connection: Connection, passive: bool
    ) -> BaseQueue | None:
        """Create a queue, or verify that an equivalent one exists (`queue.declare`).

        Returns the queue, or None if the name is an active direct reply-to address.
        """
        name = declaration.name
        if passive or is_reply_address(name):
            self._check_passive("queue", name, connection)
            try:
                return self._declare_passively(name, connection)
            except NotFound as error:
                error._is_passive = True
                raise
        if not declaration.exclusive:
            self.apply_default_queue_type(declaration)
        if not declaration.server_named:
            _check_not_reserved("queue", name)  # even if the queue exists, as in RabbitMQ
        current = self.vhost.queues.get(name)
        try:
            connection.access.check("configure", "queue", name)
            self.vhost.broker.churn.queue_declared += 1
            if current is None:
                return self._create_queue(declaration, connection)
            if current.owner is not (connection if declaration.exclusive else None):
                raise self._locked_error(name)
            check_equivalent_queue(current.declaration, declaration, self.vhost.profile)
        except (AccessRefused, PreconditionFailed) as error:
            error._is_passive = connection._probes_queues and current is not None
            raise
        return _touch_on_declare(current)

    def apply_default_queue_type(self, declaration: QueueDeclaration) -> None:
        """Give a declaration without `x-queue-type` the vhost's default type, if compatible."""
        default = self.vhost.default_queue_type
        if default is None or "x-queue-type" in declaration.arguments:
            return
        if default == "classic" or (declaration.durable and not declaration.auto_delete):
            declaration.arguments = {**declaration.arguments, "x-queue-type": default}

    def _check_passive(self, kind: ResourceKind, name: str, connection: Connection) -> None:
        connection.access.check_passive(kind, name)
        if (floating := self.vhost.broker.floating_tag) is not None:
            rule = partial(connection.access.check_passive, kind, name)
            floating.check("a passive declare", f"{kind} '{name}'", rule)

    def _declare_passively(self, name: str, connection: Connection) -> BaseQueue | None:
        if not is_reply_address(name):
            return _touch_on_declare(self.queue(name, connection))
        if name == PSEUDO_QUEUE or name in self.vhost.replies:
            return None
        raise NotFound(f"no queue '{name}' {self._in_vhost()}")

    def _create_queue(self, declaration: QueueDeclaration, connection: Connection) -> BaseQueue:
        name = declaration.name
        encode_table(declaration.arguments)
        settings = parse_queue(declaration, self.vhost.profile)
        if settings.dead_letter_exchange is not None:
            try:
                connection.access.check("read", "queue", name)
                connection.access.check("write", "exchange", settings.dead_letter_exchange)
            except AnswerPending:
                self.vhost.broker.churn.queue_declared -= 1  # the repetition counts it
                raise
        check_queue_limits(self.vhost, name)
        self._check_memory(f"queue '{name}'")
        self._warn_of_negative_delivery_limit(declaration)
        floating = self.vhost.broker.floating_tag
        # A `Worker` chooses the arguments of its crash queue by the broker's version.
        if floating is not None and not (
            declaration.durable and part_named(name).role == "crashes"
        ):
            floating.check("queue.declare", str(declaration), partial(parse_queue, declaration))
        stored = replace(declaration, arguments=copy_table(declaration.arguments))
        return self.vhost.add_queue(stored, settings, connection if declaration.exclusive else None)

    def _warn_of_negative_delivery_limit(self, declaration: QueueDeclaration) -> None:
        arguments = declaration.arguments
        limit, is_quorum = (
            arguments.get("x-delivery-limit"),
            arguments.get("x-queue-type") == "quorum",
        )
        # RabbitMQ 4.0 introduced -1 together with the default limit that it disables.
        is_unsupported = self.vhost.profile.quorum_delivery_limit is None
        if is_quorum and is_unsupported and isinstance(limit, int) and limit < 0:
            self.vhost.broker.on_warning(
                f"queue {declaration.name!r} in vhost {self.vhost.name!r}: a negative "
                "x-delivery-limit means no limit in MiniBroker, but RabbitMQ 3 drops or "
                "dead-letters a message at its first requeue. Omit the argument for RabbitMQ 3"
            )

    def delete_queue(
        self, name: str, connection: Connection, if_unused: bool, if_empty: bool
    ) -> int:
        """Delete a queue if it exists, and return its ready message count (`queue.delete`)."""
        name = normalize_name("queue name", name)
        connection.access.check("configure", "queue", name)
        if name not in self.vhost.queues:
            return 0
        queue = self.queue(name, connection)
        check_delete(queue, if_unused, if_empty)
        if queue.kind == "stream":  # streams ignore the conditions and report no count
            self.vhost.remove_queue(queue)
            return 0
        if if_unused and queue.is_in_use():
            raise PreconditionFailed(f"queue '{name}' {self._in_vhost()} in use")
        if if_empty and not queue.is_empty():
            raise PreconditionFailed(f"queue '{name}' {self._in_vhost()} not empty")
        count = queue.message_count
        self.vhost.remove_queue(queue)
        return count

    def purge_queue(self, name: str, connection: Connection) -> int:
        """Remove a queue's ready messages and return their number (`queue.purge`)."""
        connection.access.check("read", "queue", name)
        queue = self.queue(name, connection)
        check_purge(queue)
        return purge_timer(queue) + queue.purge()

    # -- Bindings

    def validate_binding(
        self,
        kind: ResourceKind,
        destination: str,
        source: str,
        routing_key: str,
        arguments: Table,
        connection: Connection,
    ) -> Binding:
        """Validate a binding and return it without adding it; `VHost.bind` does that."""
        refused = self.vhost.profile.direct_reply_bindings_refused
        if kind == "queue" and refused and is_reply_address(destination):
            raise with_profile_hint(
                AccessRefused(f"cannot bind direct reply-to queue '{destination}'"),
                lambda other: not other.direct_reply_bindings_refused,
            )
        destination, source = self._check_endpoints(
            kind, destination, source, routing_key, connection
        )
        origin = self.exchange(source)
        end = self.exchange(destination) if kind == "exchange" else self.any_queue(destination)
        encode_table(arguments)
        binding = Binding(origin, end, routing_key, copy_table(arguments))
        origin.validate(binding)
        if kind == "queue":
            self.queue(destination, connection)  # ownership is checked last, as in RabbitMQ
        alarm = self.vhost.broker.alarm
        if alarm is not None and alarm.active and not origin.find(end, routing_key, arguments):
            self._check_memory(f"a binding from exchange '{source}'")
        return binding

    def _check_memory(self, what: str) -> None:
        if self.vhost.broker.alarm is not None:
            self.vhost.broker.alarm.check_room_for(what)

    def unbind(
        self,
        kind: ResourceKind,
        destination: str,
        source: str,
        routing_key: str,
        arguments: Table,
        connection: Connection,
    ) -> None:
        """Remove a binding if it exists (`queue.unbind`, `exchange.unbind`)."""
        destination, source = self._check_endpoints(
            kind, destination, source, routing_key, connection
        )
        origin = self.vhost.exchanges.get(source)
        ends = self.vhost.exchanges if kind == "exchange" else self.vhost.queues
        end = ends.get(destination)
        if origin is None or end is None or not origin.find(end, routing_key, arguments):
            return  # before the ownership check, as in RabbitMQ
        if kind == "queue":
            self.queue(destination, connection)
        self.vhost.unbind(origin, end, routing_key, arguments)

    def _check_endpoints(
        self,
        kind: ResourceKind,
        destination: str,
        source: str,
        routing_key: str,
        connection: Connection,
    ) -> tuple[str, str]:
        """Check names and permissions for a binding; return the normalized destination
        and source.
        """
        destination = normalize_name(f"{kind} name", destination)
        source = normalize_name("exchange name", source)
        if not source or (not destination and kind == "exchange"):
            raise default_exchange_error()
        check_name("routing key", routing_key)
        connection.access.check("write", kind, destination)
        connection.access.check("read", "exchange", source)
        exchange = self.vhost.exchanges.get(source)
        if exchange is not None and exchange.type == "topic":
            connection.access.check_topic("read", source, routing_key)
        return destination, source


def _touch_on_declare(queue: BaseQueue) -> BaseQueue:
    """Restart a redeclared queue's `x-expires` timer, except for quorum queues;
    return the queue.
    """
    if queue.kind != "quorum":
        queue.touch()
    return queue


def _check_not_reserved(kind: str, name: str) -> None:
    if name.startswith(RESERVED_PREFIX):
        raise AccessRefused(f"{kind} name '{name}' contains reserved prefix 'amq.*'")
