"""Imports definitions into a broker, either completely or not at all.

The definitions are first applied to a copy of the broker's topology, so that every error is found
before anything changes. They are then applied to the broker in small steps, releasing the lock in
between so that clients are still served. An exchange gets its bindings in one step, up to
`BINDINGS_PER_STEP`, and the whole import is stored in one commit.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from ...common.json_values import kind_of
from ...common.safe_text import safe_message
from ...common.time_slices import run_in_slices
from ...core.broker import CoreBroker
from ...errors import AMQPError, NotFound, PreconditionFailed
from ...model.access import TopicPermissions
from ...model.arguments import QueueDeclaration, check_equivalent_exchange, check_equivalent_queue
from ...model.commits import AtomicJob
from ...model.connection import Connection
from ...model.declare import RESERVED_PREFIX
from ...model.exchanges import Binding, Destination, Exchange, ExchangeDeclaration
from ...model.inactive import global_parameter_warning, parameter_warning, policy_warning
from ...model.parameters import INTERNAL_COMPONENTS, PROTECTED
from ...model.policy import Policy
from ...model.policy_preview import preview_policies
from ...model.queues import BaseQueue
from ...model.users import GUEST
from ...model.vhost import VHost
from ..from_json import JsonObject
from ..inactive import log_warnings
from ..to_json import VERBS
from .changes import SECTIONS, Changes, difference
from .credentials import check_password_hashes, credentials_of, default_hashing, tags_of, user_tags
from .exporting import export_definitions
from .reading import DefinitionsError, checked, items, misspelled

OBSOLETE_ARGUMENTS = frozenset({"x-queue-mode", "x-queue-version"})
"""Queue arguments that older RabbitMQ versions accept and newer ones reject."""
UNDEFINED = "undefined"
"""The queue type that RabbitMQ exports where none is set."""
BINDINGS_PER_STEP = 5000
"""The number of bindings that an exchange gets at once, before clients are served again."""


def import_definitions(  # noqa: PLR0913 -- the callers differ in these rules
    broker: CoreBroker,
    definitions: Mapping[str, Any],
    vhost: str | None = None,
    *,
    dry_run: bool = False,
    guest_stays: bool = False,
    log_inactive: bool = True,
    user: str | None = None,
    check_hashes: bool = True,
) -> Changes:
    """Import definitions into a broker and report the changes.

    Objects that are not in the definitions are left alone, as are queues, exchanges and bindings
    that already exist. Other existing objects, such as users and policies, are overwritten. An item
    that becomes invalid only because of a concurrent change during the import is skipped and listed
    in `Changes.left_out`.

    Args:
        broker: A broker in this process.
        definitions: The result of `read_definitions` or `export_definitions`.
        vhost: The virtual host to import into. `None` uses the ones named in the definitions.
        dry_run: Report the changes without applying them.
        guest_stays: If the broker has no users yet, keep `guest` alongside the imported ones.
        log_inactive: Log a warning for each item that is stored but has no effect, such as a
            shovel. `Changes.inactive` lists these items in any case.
        user: The user who gets full access to the virtual hosts that the import creates.
        check_hashes: Reject an unusable password hash. Otherwise its user loses the password, as on
            RabbitMQ.

    Returns:
        The changes that were made, or that would be made in a dry run.

    Raises:
        DefinitionsError: An item is invalid. The message names the item and the reason. The broker
            is unchanged.
    """
    definitions = checked(definitions)
    if vhost is None:
        vhost = definitions.get("original_vhost_name")  # set in an export of a single virtual host
        if not isinstance(vhost, str | None):
            raise DefinitionsError(f"original_vhost_name: expected a string, not {kind_of(vhost)}")
    if vhost is not None and vhost not in broker.vhosts:
        raise DefinitionsError(safe_message(f"no vhost {vhost!r}"))
    if check_hashes and vhost is None:
        check_password_hashes(definitions, broker.users.hashing)
    guest_stays = guest_stays and vhost is None and bool(definitions.get("users"))
    with broker._dry_run_copy() as copy:
        copy.users.hashing = broker.users.hashing
        before = export_definitions(copy, transient=True)
        if guest_stays:
            copy._materialize_guest()
        tried = _Importer(copy, vhost, user)
        deque(tried.steps(definitions), maxlen=0)
        changes = difference(before, export_definitions(copy, transient=True))
        changes.losses = list(_losses(broker, copy))
    changes.left_out, changes.inactive = tried.left_out, tried.inactive
    if not dry_run:
        importer = _Importer(broker, vhost, user, validated=True)
        changes.left_out = _apply(importer, definitions, guest_stays)
        if log_inactive:
            log_warnings(changes.inactive)
    return changes


def _losses(broker: CoreBroker, imported: CoreBroker) -> Iterator[str]:
    """Yield a warning for each loss that the policies of a broker's dry-run copy would cause."""
    for name, copy in imported.vhosts.items():
        if (vhost := broker.vhosts.get(name)) is not None:
            for queue in preview_policies(vhost, copy.policies):
                yield from (f"queue {queue.name!r} in vhost {name!r} {it}" for it in queue.losses)


def _apply(importing: _Importer, definitions: Mapping[str, Any], guest_stays: bool) -> list[str]:
    """Apply validated definitions in steps, sharing the broker's lock. Return the skipped items."""
    broker, commits = importing.broker, importing.broker._model.atomic_jobs
    work = AtomicJob(importing.steps(definitions))
    with broker._model.lock:
        if guest_stays:
            broker._materialize_guest()
        commits.add(work)
    run_in_slices(broker._model.lock, lambda: not work.done and commits.step())
    if work.error is not None:
        raise work.error
    return importing.left_out


class _Importer:
    """One pass over the definitions.

    An invalid item raises `DefinitionsError` partway through, unless `validated` is true, in which
    case it is skipped.
    """

    def __init__(
        self, broker: CoreBroker, vhost: str | None, user: str | None, validated: bool = False
    ) -> None:
        self._importing_user, self._validated = user, validated
        self.broker = broker
        self.vhost = vhost
        self.left_out: list[str] = []
        self.inactive: list[str] = []
        self._connections: dict[str, Connection] = {}
        self._hashing: str | None = None
        """The algorithm of password hashes that do not name one. `None` accepts any."""
        self._skipped_queues: set[tuple[str, str]] = set()
        """The virtual host and name of each skipped queue, whose bindings are skipped too."""
        self._limited: set[str] = set()
        """The virtual hosts whose limits this import sets."""
        # These changes are collected and applied together, which one by one would be quadratic or
        # visible to clients in a half-finished state.
        self._topics: dict[tuple[str, str], tuple[JsonObject, list[TopicPermissions]]] = {}
        """The first item and the topic permissions of each user and virtual host."""
        self._changed_policies: dict[VHost, list[Policy]] = {}
        self._bindings: dict[tuple[VHost, Exchange], list[Binding]] = {}

    def steps(self, definitions: Mapping[str, Any]) -> Iterator[None]:
        """Import one item per step, and apply the collected changes after their section."""
        self.left_out += map(safe_message, misspelled(definitions, SECTIONS))
        self._hashing = default_hashing(definitions, self.broker.users.hashing)
        afterwards = {
            "topic_permissions": self._set_topics,
            "parameters": self._apply_policies,  # operator policies are parameters
            "bindings": self._bind,
        }
        sections = self._sections()
        self.left_out += [
            f"{name}: an import into one virtual host does not apply this section"
            for name in SECTIONS
            if name not in sections and definitions.get(name)
        ]
        for section, handler in sections.items():
            for item in items(definitions, section):
                self._import_item(item, handler)
                yield
            if section in afterwards:
                yield from afterwards[section]()
        for connection in self._connections.values():
            connection.close()
            yield

    def _set_topics(self) -> Iterator[None]:
        for (name, vhost), (item, topics) in self._topics.items():
            only_location = JsonObject({}, item.location)
            self._import_item(only_location, partial(self._merge_topics, name, vhost, topics))
            yield

    def _apply_policies(self) -> Iterator[None]:
        for vhost, changed in self._changed_policies.items():
            for _ in vhost.apply_policies(*changed):
                yield

    def _bind(self) -> Iterator[None]:
        for (vhost, exchange), bindings in self._bindings.items():
            for start in range(0, len(bindings), BINDINGS_PER_STEP):
                for each in bindings[start : start + BINDINGS_PER_STEP]:
                    if _still_exists(vhost, exchange) and _still_exists(vhost, each.destination):
                        vhost.bind(exchange, each.destination, each.routing_key, each.arguments)
                yield

    def _import_item(self, item: JsonObject, handler: Callable[[JsonObject], None]) -> None:
        try:
            handler(item)
        except (AMQPError, KeyError, TypeError, ValueError) as error:
            why = error.args[0] if isinstance(error, KeyError) else error
            if not self._validated:
                raise DefinitionsError(safe_message(f"{item.location}: {why}")) from None
            self._skip(item, f"the broker was modified during the import: {why}")
            return
        for words in misspelled(item.fields, item.names_read):
            self._skip(item, words)

    def _sections(self) -> dict[str, Callable[[JsonObject], None]]:
        """Return the handler of each section, in dependency order."""
        broker_wide: dict[str, Callable[[JsonObject], None]] = {
            "vhosts": self._vhost,
            "users": self._user,
            "permissions": self._permissions,
            "topic_permissions": self._topic_permissions,
            "global_parameters": self._global_parameter,
        }
        per_vhost: dict[str, Callable[[JsonObject], None]] = {
            "policies": self._policy,
            "parameters": self._parameter,
            "exchanges": self._exchange,
            "queues": self._queue,
            "bindings": self._binding,
        }
        return {**broker_wide, **per_vhost} if self.vhost is None else per_vhost

    def _skip(self, item: JsonObject, reason: str) -> None:
        self.left_out.append(safe_message(f"{item.location}: {reason}"))

    def _warn(self, warning: str | None) -> None:
        if warning is not None:
            self.inactive.append(warning)

    # -- Broker-wide objects

    def _vhost(self, item: JsonObject) -> None:
        name = item.text("name")
        is_new = name not in self.broker.vhosts
        self.broker.add_vhost(name)
        if is_new and (user := self._importing_user) and user in self.broker.users.by_name:
            self.broker.set_permissions(user, name)
        metadata = JsonObject({**item.fields, **item.table("metadata")}, item.location)
        kind = _defined(item.inner("metadata").text("default_queue_type", None))
        if _defined(item.text("default_queue_type", None)) not in {None, kind}:
            self._skip(item, "default_queue_type has an effect only inside metadata")
        self.broker.describe_vhost(
            name,
            description=metadata.text("description", None),
            tags=tags_of(metadata),
            default_queue_type=kind,
            protected=metadata.flag(PROTECTED) if PROTECTED in metadata.fields else None,
        )
        self._limit(name, item.inner("limits"))

    def _limit(self, vhost: str, limits: JsonObject) -> None:
        if limits.fields:
            before = self.broker.vhosts[vhost].limits
            self._limited.add(vhost)
            self.broker.set_limits(
                vhost,
                queues=limits.number("max-queues", None),
                connections=limits.number("max-connections", None),
                exchanges=limits.number("max-exchanges", before.exchanges),
            )

    def _user(self, item: JsonObject) -> None:
        name, limits = item.text("name"), item.inner("limits")
        secret = credentials_of(item, self._hashing)
        current = self.broker.users.by_name.get(name)
        if secret.problem:
            self._skip(item, f"the user cannot log in with a password: {secret.problem}")
        elif current and current.password and not (secret.password or secret.password_hash):
            self._skip(
                item, "the file has no password for this user, so the current one is removed"
            )
        self.broker.add_user(
            name,
            user_tags(item),
            limits.number("max-connections", None),
            channels=limits.number("max-channels", None),
            password=secret.password,
            password_hash=secret.password_hash,
        )
        if secret.password is None and secret.password_hash is None:
            self.broker.change_password(name, None)

    def _permissions(self, item: JsonObject) -> None:
        name, vhost = item.text("user"), item.text("vhost")
        users = self.broker.users
        if name == GUEST and not users.by_name:
            return  # the implicit guest already has full access
        users.get(name)  # a missing user is reported before a missing pattern
        verbs = {verb: item.text(verb) for verb in VERBS}
        self.broker.set_permissions(name, vhost, **verbs, topics=None)

    def _topic_permissions(self, item: JsonObject) -> None:
        name, vhost = item.text("user"), item.text("vhost")
        topic = TopicPermissions(item.text("exchange"), item.text("write"), item.text("read"))
        self._topics.setdefault((name, vhost), (item, []))[1].append(topic)

    def _merge_topics(
        self, name: str, vhost: str, topics: list[TopicPermissions], _: JsonObject
    ) -> None:
        user = self.broker.users.get(name)
        merged = {each.exchange: each for each in (*user.topics.get(vhost, ()), *topics)}
        self.broker._model.vhost(vhost)  # raises if it does not exist
        # Setting the last one stores all of them, in one journal record.
        *user.topics[vhost], last = merged.values()
        self.broker.set_topic_permissions(
            name, vhost, last.exchange, write=last.write, read=last.read
        )

    def _global_parameter(self, item: JsonObject) -> None:
        self.broker._store_parameter("", item.text("name"), item.fields.get("value"), vhost=None)
        self._warn(global_parameter_warning(item.text("name")))

    # -- Objects in a virtual host

    def _vhost_of(self, item: JsonObject) -> VHost:
        name = self.vhost or item.text("vhost", None)
        if name is None:
            raise ValueError(
                "vhost is missing; to import the definitions of a single virtual host, "
                "specify the target virtual host"
            )
        if name not in self.broker.vhosts:
            raise KeyError(f"no vhost {name!r}")
        return self.broker.vhosts[name]

    def _connection(self, vhost: VHost) -> Connection:
        """Return an internal, unlisted connection with full access to the virtual host."""
        if vhost.name not in self._connections:
            self._connections[vhost.name] = Connection(vhost)
        return self._connections[vhost.name]

    def _policy(self, item: JsonObject, operator: bool = False) -> None:
        definition = item.table("definition")
        vhost = self._vhost_of(item)
        name = item.text("name")
        changed = self.broker._store_policy(
            name,
            item.text("pattern"),
            definition,
            vhost=vhost.name,
            priority=item.number("priority", 0),
            apply_to=item.text("apply-to", "all"),
            operator=operator,
        )
        self._changed_policies.setdefault(vhost, []).extend(changed)
        self._warn(policy_warning(name, definition, vhost.name))

    def _parameter(self, item: JsonObject) -> None:
        component, name = item.text("component"), item.text("name")
        vhost = self._vhost_of(item).name
        if component == "vhost-limits":
            self._limit(vhost, item.inner("value"))
        elif component == "operator_policy":
            fields = {**item.table("value"), "vhost": vhost, "name": name}
            self._policy(JsonObject(fields, item.location), operator=True)
        elif component in INTERNAL_COMPONENTS:
            raise ValueError(f"component {component!r} is reserved for the broker's own use")
        else:
            self.broker._store_parameter(component, name, item.fields.get("value"), vhost=vhost)
            self._warn(parameter_warning(component, name, vhost))

    def _exchange(self, item: JsonObject) -> None:
        vhost = self._vhost_of(item)
        declaration = ExchangeDeclaration(
            item.text("name"),
            item.text("type", "direct"),
            item.flag("durable", True),
            item.flag("auto_delete"),
            item.flag("internal"),
            item.table("arguments"),
        )
        current = vhost.exchanges.get(declaration.name)
        if current is not None:
            self._compare(item, check_equivalent_exchange, current, declaration, vhost.name)
        elif declaration.name.startswith(RESERVED_PREFIX):
            self._skip(item, f"names that start with {RESERVED_PREFIX!r} are reserved")
        else:
            vhost.declarations.declare_exchange(declaration, self._connection(vhost), False)

    def _queue(self, item: JsonObject) -> None:
        vhost = self._vhost_of(item)
        name, kind = item.text("name"), _defined(item.text("type", None))
        declaration = QueueDeclaration(
            name,
            durable=item.flag("durable", True),
            auto_delete=item.flag("auto_delete"),
            arguments=self._queue_arguments(item, vhost, name),
            vhost=vhost.name,
            server_named=name.startswith(RESERVED_PREFIX),  # another broker generated this name
        )
        current = vhost.queues.get(name)
        if current is not None:
            compare = check_equivalent_queue
            self._compare(item, compare, current.declaration, declaration, vhost.profile)
        elif reason := _reason_to_skip(declaration):
            self._skipped_queues.add((vhost.name, name))
            self._skip(item, reason)
        else:
            created = self._declare_queue(vhost, declaration)
            if created is not None and kind not in {None, created.kind}:
                self._skip(item, "type has no effect; set the argument x-queue-type instead")

    def _queue_arguments(self, item: JsonObject, vhost: VHost, name: str) -> dict[str, Any]:
        arguments, current = dict(item.table("arguments")), vhost.queues.get(name)
        if arguments.get("x-queue-type") == UNDEFINED:
            del arguments["x-queue-type"]
        added = None if current is None else current.declaration.arguments.get("x-queue-type")
        if added is not None and added == vhost.default_queue_type:
            # The broker added this argument when the queue was declared.
            arguments = {"x-queue-type": added, **arguments}
        if name.startswith(RESERVED_PREFIX):
            arguments = {"x-queue-type": "classic", **arguments}
        if vhost.profile.queue_modes_removed or vhost.profile.queue_mode_refused:
            for key in sorted(OBSOLETE_ARGUMENTS & arguments.keys()):
                self._skip(item, f"{key} is not supported by RabbitMQ {vhost.profile.version}")
                del arguments[key]
        return arguments

    def _declare_queue(self, vhost: VHost, declaration: QueueDeclaration) -> BaseQueue | None:
        """Declare a queue. An export can have more queues than its own limit allows."""
        limits = vhost.limits
        if vhost.name in self._limited:
            vhost.limits = replace(limits, queues=None)
        try:
            return vhost.declarations.declare_queue(declaration, self._connection(vhost), False)
        finally:
            vhost.limits = limits

    def _compare(self, item: JsonObject, compare: Callable[..., None], *args: object) -> None:
        """Report an existing queue or exchange whose settings differ from those in the file."""
        try:
            compare(*args)
        except PreconditionFailed as error:
            self._skip(item, f"already exists with different settings and was not changed: {error}")

    def _binding(self, item: JsonObject) -> None:
        vhost = self._vhost_of(item)
        source, destination = item.text("source"), item.text("destination")
        kind = item.text("destination_type", "queue")
        key, arguments = item.text("routing_key", ""), item.table("arguments")
        if kind not in {"queue", "exchange"}:
            raise ValueError("destination_type: expected queue or exchange")
        if not source and kind == "queue" and key == destination and key in vhost.queues:
            return  # every queue has this binding
        if reason := self._reason_not_to_bind(vhost, source, kind, destination):
            self._skip(item, reason)
            return
        try:
            binding = vhost.declarations.validate_binding(
                kind, destination, source, key, arguments, self._connection(vhost)
            )
        except NotFound as error:
            if not vhost.profile.import_skips_dangling_bindings:
                raise
            self._skip(item, str(error))
            return
        if binding.source.find(binding.destination, binding.routing_key, binding.arguments) is None:
            self._bindings.setdefault((vhost, binding.source), []).append(binding)

    def _reason_not_to_bind(self, vhost: VHost, source: str, kind: str, destination: str) -> str:
        for name in (source, destination) if kind == "exchange" else (source,):
            if not name:
                return "bindings of the default exchange have no effect"
            if name.startswith("amq.rabbitmq.") and name not in vhost.exchanges:
                return f"exchange {name!r} is internal to RabbitMQ"
        if kind == "queue" and (vhost.name, destination) in self._skipped_queues:
            return f"queue {destination!r} was not imported"
        return ""


def _defined(queue_type: str | None) -> Any:
    return None if queue_type in {"", UNDEFINED} else queue_type


def _reason_to_skip(queue: QueueDeclaration) -> str:
    """Return why RabbitMQ imports a file without this queue, or an empty string."""
    kind = queue.arguments.get("x-queue-type")
    if kind in ("quorum", "stream") and (queue.auto_delete or not queue.durable):
        return f"a {kind} queue must be durable and must not be auto-delete"
    if queue.server_named and not queue.durable:
        return "a transient server-named queue belongs to the client that declared it"
    return ""


def _still_exists(vhost: VHost, end: Destination) -> bool:
    """Return whether a queue or exchange has not been deleted in the meantime."""
    ends = vhost.exchanges if isinstance(end, Exchange) else vhost.queues
    return ends.get(end.name) is end
