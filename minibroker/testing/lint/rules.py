"""The lint rules, which find lost messages, leaked resources and questionable declarations."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial

from ...history.worker_copies import worker_copy
from ...model.channel import SERVER_NAMED_PREFIX
from ...model.direct_reply import is_reply_address
from ...model.explaining import Explanation, explain
from ...model.explaining.hints import suggestion
from ...model.message import Message
from ...model.naming import (
    describe_channel,
    describe_connection,
    describe_consumer,
    describe_exchange,
    describe_queues,
)
from ...model.profile import Profile
from ...model.queues import BaseQueue, QuorumQueue
from ...model.queues.listing import ready_entries
from ...model.vhost import VHost
from ..formatting import pluralize
from ..watching import Recorder, SentError
from ..watching.messages import DeadMessage, PublishedMessage, original_of

Findings = Iterator[tuple[str, str]]
"""The subject and description of each finding of a rule."""
MAX_REASONS = 3
"""Maximum number of non-matching bindings that a finding explains."""
MAX_EXPLAINED_KEYS = 10
"""Maximum number of routing keys to explain per exchange. Each requires a scan of its bindings."""


class Usage:
    """The input to the rules: a virtual host at the end of a test, and its recorded history."""

    def __init__(self, vhost: VHost, recorder: Recorder, plugins: Collection[str] = ()) -> None:
        self.vhost = vhost
        self.recorder = recorder
        self.publications = recorder.publications(vhost.name)
        self.deaths = recorder.dead_letters(vhost.name)
        self.plugins = plugins
        """The plugins that are enabled on the production RabbitMQ."""

    def was_read(self, queue: BaseQueue) -> bool:
        """Return whether a queue has a consumer, was read by a client or was inspected
        by the test.
        """
        key = self.vhost.name, queue.name
        recorder = self.recorder
        return bool(queue.consumers.all) or key in recorder.read or key in recorder.inspected


Check = Callable[[Usage], Findings]


@dataclass(slots=True)
class Rule:
    """A lint rule."""

    code: str
    description: str
    """The problem that the rule finds, for the reference table."""
    remedy: str
    """How to fix the problem, as a lowercase phrase."""
    check: Check
    optional: bool = False
    """Whether the rule is off by default, because many tests do this on purpose."""


RULES: dict[str, Rule] = {}
"""All rules by code, in reporting order."""


def rule(remedy: str, optional: bool = False) -> Callable[[Check], Check]:
    """Return a decorator that registers a function as a lint rule.

    The function's name becomes the rule's code. The first paragraph of its docstring becomes the
    rule's description in the reference, so it states the problem rather than starting with a verb.
    With `-OO`, the description is empty.
    """

    def add(check: Check) -> Check:
        code = check.__name__.replace("_", "-")
        about = " ".join((check.__doc__ or "").partition("\n\n")[0].split()).rstrip(".")
        RULES[code] = Rule(code, about[:1].lower() + about[1:], remedy, check, optional)
        return check

    return add


@rule("start the consumer, or do not bind the queue")
def unread_queue(usage: Usage) -> Findings:
    """A queue has messages, but no client read from it and the test did not inspect it; messages
    that are waiting to expire into a dead-letter exchange are exempt.

    Dead letters are exempt, too: a queue that contains only dead letters is a parking lot and needs
    no reader.
    """
    for queue in usage.vhost.queues.values():
        if not queue.message_count or usage.was_read(queue):
            continue
        has_dlx = queue.settings.dead_letter_exchange is not None
        if any(
            not _is_dead_letter(original_of(entry)) and not (has_dlx and entry.expires is not None)
            for entry in ready_entries(queue)
        ):
            text = f"queue {queue.name!r} has {pluralize(queue.message_count, 'message')}, but no"
            yield queue.name, f"{text} client has read from it"


def _is_dead_letter(message: Message) -> bool:
    copy = worker_copy(message)
    return bool(message.deaths) or (copy is not None and copy.cause == "failed")


@rule("the finding gives the reason; publish with `mandatory` to have such messages returned")
def unroutable_publish(usage: Usage) -> Findings:
    """A message that was not mandatory was routed to no queue and silently dropped."""
    unbound = {name for name, _ in unbound_exchange(usage)}
    groups: defaultdict[str, dict[str, list[PublishedMessage]]] = defaultdict(dict)
    for each in _unroutable(usage):
        if each.exchange not in unbound:
            groups[each.exchange].setdefault(each.routing_key, []).append(each)
    for exchange, by_key in groups.items():
        for key, lost in list(by_key.items())[:MAX_EXPLAINED_KEYS]:
            why = _unroutable_reason(
                explain(usage.vhost, exchange, key, properties=lost[-1].message.properties)
            )
            text = (
                f"{pluralize(lost, 'message')} {_was_or_were(len(lost))} published to "
                f"{describe_exchange(exchange)} with routing key {key!r} by {lost[-1].by}, but no "
                f"queue received {'it' if len(lost) == 1 else 'them'}: {why}"
            )
            yield exchange or key, text
        if len(by_key) > MAX_EXPLAINED_KEYS:
            more = sum(map(len, list(by_key.values())[MAX_EXPLAINED_KEYS:]))
            text = (
                f"{pluralize(more, 'more message')} to {describe_exchange(exchange)} "
                "reached no queue"
            )
            yield (
                exchange,
                f"{text}, with {pluralize(len(by_key) - MAX_EXPLAINED_KEYS, 'other routing key')}",
            )


@rule("bind a queue before the first publish")
def unbound_exchange(usage: Usage) -> Findings:
    """A message was published to an exchange that has no bindings."""
    published: defaultdict[str, list[PublishedMessage]] = defaultdict(list)
    for each in usage.publications:
        published[each.message.exchange].append(each)
    for name, messages in published.items():
        exchange = usage.vhost.exchanges.get(name)
        if not name or exchange is None or exchange.is_bound or exchange.alternate:
            continue
        # Skip an exchange that did route messages to queues that have since been deleted.
        if all(each.unroutable for each in messages):
            text = (
                f"{pluralize(messages, 'message')} {_was_or_were(len(messages))} published "
                "to exchange"
            )
            yield name, f"{text} {name!r}, which has no bindings"


@rule("enable publisher confirms, and handle the nack")
def refused_without_confirms(usage: Usage) -> Findings:
    """A full queue rejected a message, and the publisher was not using confirms."""
    lost: Counter[str] = Counter()
    for each in usage.publications:
        if not each.expects_confirm and usage.recorder.count(each.message, "refused"):
            lost.update(each.refused)
    for name, number in lost.items():
        text = f"queue {name!r} was full and rejected {pluralize(number, 'message')}"
        yield name, f"{text}; the publisher was not notified, because confirms are not enabled"


@rule("enable publisher confirms", optional=True)
def unconfirmed_publish(usage: Usage) -> Findings:
    """A persistent message was published to a durable queue without confirms."""
    unconfirmed = Counter(
        each.by
        for each in usage.publications
        if each.message.persistent and not each.expects_confirm and _durable_queues(usage, each)
    )
    for by, sent in unconfirmed.items():
        text = f"{by} published {pluralize(sent, 'persistent message')} to durable queues without"
        yield by, f"{text} confirms, so it cannot detect lost messages"


@rule("publish with `delivery_mode=2`", optional=True)
def transient_in_durable(usage: Usage) -> Findings:
    """A durable queue received a transient message, which a broker restart would lose."""
    lost = Counter(
        queue.name
        for each in usage.publications
        if not each.message.persistent
        for queue in _durable_queues(usage, each)
        if queue.kind == "classic"  # quorum queues and streams also persist transient messages
    )
    for name, number in lost.items():
        text = f"durable queue {name!r} received {pluralize(number, 'transient message')}"
        yield name, f"{text}; without delivery_mode=2, a message does not survive a broker restart"


def _unroutable(usage: Usage) -> Iterator[PublishedMessage]:
    """Yield the messages that were silently dropped as unroutable.

    Direct replies are excluded: dropping a reply whose requester is gone is intended. So are
    Celery's events, which a worker sends even if nothing monitors it.
    """
    for each in usage.publications:
        message = each.message
        is_reply = not message.exchange and is_reply_address(message.routing_key)
        is_optional = is_reply or message.exchange == "celeryev"
        if (
            each.unroutable
            and not is_optional
            and not usage.recorder.count(each.message, "returned")
        ):
            yield each


def _unroutable_reason(explanation: Explanation) -> str:
    """Explain why a message is unroutable, or how the topology has changed since the publish."""
    if explanation.refused is not None:
        return "the exchange has since been deleted"
    if explanation.queues or explanation.later:
        where = ", ".join(map(repr, (*explanation.queues, *explanation.later)))
        return f"it would now be routed to {where}, so the binding was created too late"
    hops = [*explanation.hops, *(later for hop in explanation.hops for later in hop.later)]
    several = len(explanation.hops) > 1
    notes = [
        f"{describe_exchange(hop.exchange)}: {note}" if several else note
        for hop in hops
        for note in hop.notes
    ]
    misses = [binding.because for hop in hops for binding in hop.bindings if not binding.matched]
    more = f"; and {len(misses) - MAX_REASONS} more bindings" if len(misses) > MAX_REASONS else ""
    return (
        "; ".join([*notes, *misses[:MAX_REASONS]]) + more or "the bindings do not lead to any queue"
    )


def _durable_queues(usage: Usage, published: PublishedMessage) -> list[BaseQueue]:
    queues = (usage.vhost.queues.get(name) for name in published.queues)
    return [queue for queue in queues if queue is not None and queue.survives_restart]


def _was_or_were(number: int) -> str:
    return "was" if number == 1 else "were"


REQUEUE_LOOP_THRESHOLD = 10
"""The number of requeues of one message that counts as a loop."""


def _without_dlx(usage: Usage, reason: str, phrase: str) -> Findings:
    """Yield a finding for each queue that dropped messages for lack of a dead-letter exchange.

    `reason` is the `x-death` reason to report, and `phrase` describes it in the finding.
    """
    lost: Counter[str] = Counter(
        death.queue
        for death in usage.deaths
        if death.reason == reason
        and death.dead_letter_exchange is None
        and not death.by_worker
        and not _is_expendable(usage, death)
    )
    for queue, number in lost.items():
        text = (
            f"{pluralize(number, 'message')} {_was_or_were(number)} dropped from queue "
            f"{queue!r} {phrase}"
        )
        yield queue, f"{text}, and the queue has no dead-letter exchange"


@rule("set `x-dead-letter-exchange`, or ack messages that should be discarded")
def reject_without_dlx(usage: Usage) -> Findings:
    """A consumer rejected a message without requeue, and the queue has no dead-letter exchange."""
    return _without_dlx(usage, "rejected", "after a rejection without requeue")


@rule("set `x-dead-letter-exchange`, or use a longer TTL")
def expired_without_dlx(usage: Usage) -> Findings:
    """A message expired in a queue without a dead-letter exchange; temporary queues (exclusive,
    auto-delete or `x-expires`) are exempt.
    """
    return _without_dlx(usage, "expired", "on expiration")


@rule("set `x-dead-letter-exchange`, or `x-overflow: reject-publish`")
def overflow_without_dlx(usage: Usage) -> Findings:
    """A full queue without a dead-letter exchange dropped a message to make room; temporary queues
    are exempt.
    """
    return _without_dlx(usage, "maxlen", "because of its length limit")


@rule("set `x-dead-letter-exchange`")
def delivery_limit_without_dlx(usage: Usage) -> Findings:
    """A message exceeded the delivery limit of a quorum queue without a dead-letter exchange."""
    return _without_dlx(usage, "delivery_limit", "because of its delivery limit")


@rule("declare the exchange before the queue")
def dead_letter_exchange_missing(usage: Usage) -> Findings:
    """A queue's dead-letter exchange does not exist, or did not exist when it was needed."""
    lost = Counter(
        (death.queue, death.dead_letter_exchange)
        for death in usage.deaths
        if death.dead_letter_exchange is not None and death.letter is None
    )
    for queue in usage.vhost.queues.values():
        dlx = queue.settings.dead_letter_exchange
        if dlx is not None and dlx not in usage.vhost.exchanges:
            lost.setdefault((queue.name, dlx), 0)
    for (name, exchange), number in lost.items():
        exists = exchange in usage.vhost.exchanges
        text = f"queue {name!r} dead-letters to exchange {exchange!r}, which "
        text += "did not exist when it was needed" if exists else "does not exist"
        yield name, f"{text}: {pluralize(number, 'message')} lost" if number else text


@rule("bind a queue to the dead-letter exchange")
def dead_letter_unroutable(usage: Usage) -> Findings:
    """A dead letter was dropped or is held because it was unroutable or would have formed a
    dead-letter cycle.
    """
    yield from _held_without_route(usage.vhost)
    groups: Counter[tuple[str, str, str, tuple[str, ...]]] = Counter()
    for death in usage.deaths:
        letter = death.letter
        if letter is not None and not death.to and not death.held:
            groups[death.queue, letter.exchange, letter.routing_key, death.cycle] += 1
    for (queue, exchange, key, cycle), number in groups.items():
        letters = f"{pluralize(number, 'dead letter')} from queue {queue!r}"
        they, them = ("it", "it") if number == 1 else ("they", "them")
        if cycle:
            text = (
                f"{letters} {_was_or_were(number)} dropped to end a dead-letter cycle: "
                f"{they} would have returned to {describe_queues(cycle)}, "
                f"and no consumer rejected {them} on the way"
            )
        else:
            text = (
                f"{letters} {_was_or_were(number)} lost: {they} went to "
                f"{describe_exchange(exchange)} with routing key {key!r}, "
                f"but no queue received {them}"
            )
        yield queue, text


@rule("reject the message without requeue, and set a dead-letter exchange")
def requeue_loop(usage: Usage) -> Findings:
    """A message was requeued ten or more times."""
    for each in usage.publications:
        times = usage.recorder.count(each.message, "requeued")
        if times >= REQUEUE_LOOP_THRESHOLD:
            queue = each.queues[0] if each.queues else ""
            name = each.message.properties.message_id
            subject = "a message" if name is None else f"message {name!r}"
            text = (
                f"{subject} with routing key {each.message.routing_key!r} was requeued {times} "
                "times; if it cannot be processed, reject it without requeue and set a "
                "dead-letter exchange"
            )
            yield queue, text


def _held_without_route(vhost: VHost) -> Findings:
    for name, queue in vhost.queues.items():
        # A missing exchange has its own rule.
        if (
            isinstance(queue, QuorumQueue)
            and queue.settings.dead_letter_exchange in vhost.exchanges
        ):
            causes = map(vhost.dead_letters.forwarder.missing_route, queue.held.values())
            for cause, number in Counter(filter(None, causes)).items():
                yield name, f"queue {name!r} holds {pluralize(number, 'dead letter')}: {cause}"


def _is_expendable(usage: Usage, death: DeadMessage) -> bool:
    """Return whether a temporary queue dropped the message for a reason other than rejection."""
    queue = usage.vhost.queues.get(death.queue)
    if queue is None or death.reason == "rejected":
        return False
    declaration = queue.declaration
    return declaration.auto_delete or declaration.exclusive or queue.settings.expires is not None


NOT_RECOVERED = ", and the client has not opened a new channel or reconnected since"


@rule("close the connection, for example by using it as a context manager")
def leaked_connection(usage: Usage) -> Findings:
    """A connection is still open at the end of the test."""
    for connection in sorted(usage.vhost.connections, key=describe_connection):
        name = describe_connection(connection)
        channels = pluralize(connection.channels, "channel")
        consumers = sum(len(channel.consumers) for channel in connection.channels)
        yield name, f"{name} is still open, with {channels} and {pluralize(consumers, 'consumer')}"


@rule(
    "watch for channel closure, and open a new channel; ignore `unhandled-error:404` to allow a "
    "single reply code"
)
def unhandled_error(usage: Usage) -> Findings:
    """A client received an asynchronous error, and did not open a new channel or reconnect."""
    for each in _unhandled_errors(usage):
        if not each.awaited:
            text = f"{each.to} received the asynchronous error {_format_error(each)}{NOT_RECOVERED}"
            yield _subject(each), text


@rule(
    "handle the error; if the test provokes it, check for it with `broker.errors(404)`",
    optional=True,
)
def swallowed_error(usage: Usage) -> Findings:
    """A client's call failed with an error, and the client did not open a new channel
    or reconnect.
    """
    for each in _unhandled_errors(usage):
        if each.awaited:
            yield _subject(each), f"{each.to} received {_format_error(each)}{NOT_RECOVERED}"


def _unhandled_errors(usage: Usage) -> Iterator[SentError]:
    for each in usage.recorder.errors.for_vhost(usage.vhost.name):
        if each.unhandled and not each.injected and not each.inspected:
            yield each


def _subject(error: SentError) -> str:
    """Return the subject for silencing an error: its reply code, which is stable across runs."""
    return str(error.code or "cancelled")


def _format_error(error: SentError) -> str:
    return f"{error.code} {error.text}" if error.code else error.text


@rule("ack or reject every delivery, even when the consumer fails")
def leaked_unacked(usage: Usage) -> Findings:
    """A delivery was neither acked nor rejected."""
    for connection in sorted(usage.vhost.connections, key=describe_connection):
        for channel in connection.channels:
            held = Counter(entry.queue.name for entry in channel._unacked.values())
            for queue, number in held.items():
                text = f"{pluralize(number, 'delivery', 'deliveries')} from queue {queue!r} on"
                yield (
                    queue,
                    f"{text} {describe_channel(channel)} {_was_or_were(number)} never acked",
                )


@rule("make the queue `exclusive`, or set `x-expires`")
def leaked_queue(usage: Usage) -> Findings:
    """A temporary queue was left behind without consumers: an auto-delete queue that never had a
    consumer, or a server-named queue.
    """
    for queue in usage.vhost.queues.values():
        if queue.consumers.all or queue.owner is not None or queue.settings.expires is not None:
            continue
        if queue.declaration.auto_delete:
            text = (
                f"auto-delete queue {queue.name!r} never had a consumer, so it was not "
                "deleted; set x-expires to have it deleted"
            )
            yield queue.name, text
        elif queue.name.startswith(SERVER_NAMED_PREFIX):
            text = (
                f"server-named queue {queue.name!r} was left behind; make it exclusive or "
                "auto-delete, or set x-expires"
            )
            yield queue.name, text


@rule("use manual acks, or remove the prefetch limit", optional=True)
def prefetch_without_ack(usage: Usage) -> Findings:
    """An auto-ack consumer has a prefetch limit, which has no effect."""
    for queue in usage.vhost.queues.values():
        for consumer in queue.consumers.all:
            if consumer.no_ack and consumer.prefetch:
                text = (
                    f"{describe_consumer(consumer)} has a prefetch of {consumer.prefetch}, "
                    f"which has no effect with auto-ack: queue {queue.name!r} delivers to it "
                    "without a limit"
                )
                yield queue.name, text


@rule("set `x-overflow: reject-publish`")
def priority_with_max_length(usage: Usage) -> Findings:
    """A priority queue has a length limit and drops its highest-priority messages first."""
    for queue in usage.vhost.queues.values():
        settings = queue.settings
        limits = {"max-length": settings.max_length, "max-length-bytes": settings.max_length_bytes}
        limit = ", ".join(f"{name} {value}" for name, value in limits.items() if value is not None)
        if settings.max_priority and limit and settings.overflow == "drop-head":
            text = (
                f"queue {queue.name!r} has x-max-priority {settings.max_priority} and "
                f"{limit}: when it is full, drop-head drops the highest-priority message "
                "first; set x-overflow to reject-publish to reject new messages instead"
            )
            yield queue.name, text


@rule("declare the alternate exchange")
def alternate_exchange_missing(usage: Usage) -> Findings:
    """An exchange's alternate exchange does not exist."""
    exchanges = usage.vhost.exchanges
    near = cache(partial(suggestion, names=[name for name in exchanges if name]))
    for exchange in exchanges.values():
        alternate = exchange.alternate
        if alternate and alternate not in exchanges:
            text = f"exchange {exchange.name!r} has the alternate exchange {alternate!r}, which"
            yield exchange.name, f"{text} does not exist{near(alternate)}"


PLUGINS = {
    "x-delayed-message": "rabbitmq_delayed_message_exchange",
    "x-consistent-hash": "rabbitmq_consistent_hash_exchange",
}
"""The plugin that provides each exchange type (RabbitMQ documentation, "Plugins")."""


def missing_plugin(
    kind: str, arguments: Mapping[str, object], plugins: Collection[str]
) -> tuple[str, str] | None:
    """Return the exchange type and plugin that a declaration requires and `plugins`
    lacks, if any.
    """
    for each in (kind, arguments.get("x-delayed-type")):
        plugin = PLUGINS.get(each) if isinstance(each, str) else None
        if isinstance(each, str) and plugin is not None and plugin not in plugins:
            return each, plugin
    return None


def plugin_advice(kind: str, profile: Profile) -> str:
    """Return the remedy for an exchange type whose plugin is missing."""
    if kind == "x-delayed-message" and not profile.delayed_message_plugin:
        return (
            "it is archived and does not run on this version: use a queue with x-message-ttl and "
            "a dead-letter exchange"
        )
    return "if yours has that plugin, add it to minibroker_plugins"


@rule(
    "if your RabbitMQ has the plugin, add it to `minibroker_plugins`; instead of "
    "`x-delayed-message`, you can delay messages in a queue with `x-message-ttl`"
)
def needs_plugin(usage: Usage) -> Findings:
    """An exchange has a type that RabbitMQ only supports with a plugin."""
    for exchange in usage.vhost.exchanges.values():
        missing = missing_plugin(exchange.type, exchange.arguments, usage.plugins)
        if missing is not None:
            kind, plugin = missing
            text = (
                f"exchange {exchange.name!r} uses the type {kind}, which requires the "
                f"RabbitMQ plugin {plugin}; {plugin_advice(kind, usage.vhost.profile)}"
            )
            yield exchange.name, text
