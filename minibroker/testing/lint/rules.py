"""The rules: about messages that are lost, what a test leaves behind, and odd declarations."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator

from ...model.channel import GENERATED
from ...model.direct_reply import is_reply_address
from ...model.explaining import Explanation, explain
from ...model.explaining.hints import suggestion
from ...model.naming import (
    exchange_name,
    name_of_channel,
    name_of_connection,
    name_of_consumer,
    queue_names,
)
from ..seen import DeadMessage, PublishedMessage, original_of, ready_entries
from ..texts import counted
from ..watching import SentError
from .finding import Case, Check, Rule, is_passing
from .rabbitmq_plugins import missing_plugin

Findings = Iterator[tuple[str, str]]
FEW = 3
"""How many reasons are told."""
MOST = 10
"""How many routing keys of one exchange are explained: each takes a look at all its bindings."""


RULES: dict[str, Rule] = {}
"""All rules by their codes, in the order of a report."""


def rule(remedy: str, optional: bool = False) -> Callable[[Check], Check]:
    """A rule that is called as its function, whose docstring says what it finds."""

    def add(check: Check) -> Check:
        code = check.__name__.replace("_", "-")
        about = " ".join((check.__doc__ or "").partition("\n\n")[0].split()).rstrip(".")
        RULES[code] = Rule(code, about[0].lower() + about[1:], remedy, check, optional)
        return check

    return add


@rule("start the consumer, or do not bind the queue")
def unread_queue(case: Case) -> Findings:
    """A queue has messages that nobody ever read, neither a client nor the test; they may wait
    there for their time to go on to a dead-letter exchange.

    Dead letters are parked where they lie: where there is nothing else, nobody need read. Nor need
    anybody where messages wait for their time, and then go on to a dead-letter exchange.
    """
    for queue in case.vhost.queues.values():
        if not queue.message_count or case.was_read(queue):
            continue
        goes_on = queue.settings.dead_letter_exchange is not None
        if any(
            not original_of(entry).deaths and not (goes_on and entry.expires is not None)
            for entry in ready_entries(queue)
        ):
            text = f"queue {queue.name!r} has {counted(queue.message_count, 'message')}, but nobody"
            yield queue.name, f"{text} consumed or got from it"


@rule("the reason is in the text; publish with `mandatory` to hear of it")
def unroutable_publish(case: Case) -> Findings:
    """A message that was not mandatory reached no queue: lost, and nobody knows."""
    unbound = {name for name, _ in unbound_exchange(case)}
    groups: defaultdict[str, defaultdict[str, list[PublishedMessage]]] = defaultdict(_by_key)
    for each in _unroutable(case):
        if each.message.exchange not in unbound:
            groups[each.message.exchange][each.message.routing_key].append(each)
    for exchange, by_key in groups.items():
        for key, lost in list(by_key.items())[:MOST]:
            why = _why(explain(case.vhost, exchange, key, properties=lost[-1].message.properties))
            text = (
                f"{counted(lost, 'message')} {_were(lost)} published to {exchange_name(exchange)} "
                f"with routing key {key!r} by {lost[-1].by}, and no queue took "
                f"{'it' if len(lost) == 1 else 'them'}: {why}"
            )
            yield exchange or key, text
        if len(by_key) > MOST:
            more = sum(map(len, list(by_key.values())[MOST:]))
            text = f"{counted(more, 'more message')} to {exchange_name(exchange)} reached no queue"
            yield exchange, f"{text}, with {counted(len(by_key) - MOST, 'other routing key')}"


def _by_key() -> defaultdict[str, list[PublishedMessage]]:
    return defaultdict(list)


@rule("bind a queue before the first publish")
def unbound_exchange(case: Case) -> Findings:
    """An exchange was published to that leads nowhere."""
    published: defaultdict[str, list[PublishedMessage]] = defaultdict(list)
    for each in case.publications:
        published[each.message.exchange].append(each)
    for name, all_of_it in published.items():
        exchange = case.vhost.exchanges.get(name)
        if not name or exchange is None or exchange.is_bound or exchange.alternate:
            continue
        # What was bound once, to queues that are gone by now, did lead somewhere.
        if all(each.unroutable for each in all_of_it):
            text = f"{counted(all_of_it, 'message')} {_were(all_of_it)} published to exchange"
            yield name, f"{text} {name!r}, and nothing is bound to it"


@rule("turn confirms on, and handle the nack")
def refused_without_confirms(case: Case) -> Findings:
    """A full queue refused a message, and the publisher did not ask for confirms."""
    lost: defaultdict[str, int] = defaultdict(int)
    for each in case.publications:
        if not each.heard and case.steps(each, "refused"):
            for name in each.refused:
                lost[name] += 1
    for name, number in lost.items():
        text = f"queue {name!r} was full and refused {counted(number, 'message')}"
        yield name, f"{text}, and the publisher cannot know, as its channel has no confirms"


@rule("turn confirms on", optional=True)
def unconfirmed_publish(case: Case) -> Findings:
    """A persistent message for a durable queue was published without confirms."""
    groups: defaultdict[str, list[PublishedMessage]] = defaultdict(list)
    for each in case.publications:
        if each.message.persistent and not each.heard and _is_durable(case, each):
            groups[each.by].append(each)
    for by, sent in groups.items():
        text = f"{by} published {counted(sent, 'persistent message')} to durable queues without"
        yield by, f"{text} confirms: it cannot know whether the broker has them"


@rule("publish with `delivery_mode=2`", optional=True)
def transient_in_durable(case: Case) -> Findings:
    """A durable queue got a message that a restart of the broker loses."""
    lost: defaultdict[str, int] = defaultdict(int)
    for each in case.publications:
        if not each.message.persistent:
            for name in each.queues:
                queue = case.vhost.queues.get(name)
                # Quorum queues and streams keep what is transient, too.
                if queue is not None and queue.lasting and queue.kind == "classic":
                    lost[name] += 1
    for name, number in lost.items():
        text = f"durable queue {name!r} got {counted(number, 'message')} without delivery_mode 2"
        yield name, f"{text}: a restart of the broker loses such"


def _unroutable(case: Case) -> Iterator[PublishedMessage]:
    """What is lost unseen. A reply to one who does not wait any more is lost on purpose."""
    for each in case.publications:
        message = each.message
        is_reply = not message.exchange and is_reply_address(message.routing_key)
        if each.unroutable and not is_reply and not case.steps(each, "returned"):
            yield each


def _why(told: Explanation) -> str:
    """Why a message like that would go nowhere now, or what has changed since."""
    if told.refused is not None:
        return "the exchange is gone by now"
    if told.queues or told.later:
        where = ", ".join(map(repr, (*told.queues, *told.later)))
        return f"by now it would go to {where}, so the binding came too late"
    hops = [*told.hops, *(later for hop in told.hops for later in hop.later)]
    several = len(told.hops) > 1
    notes = [
        f"{exchange_name(hop.exchange)}: {note}" if several else note
        for hop in hops
        for note in hop.notes
    ]
    misses = [binding.because for hop in hops for binding in hop.bindings if not binding.matched]
    more = f"; and {len(misses) - FEW} more bindings" if len(misses) > FEW else ""
    return "; ".join([*notes, *misses[:FEW]]) + more or "what is bound leads nowhere"


def _is_durable(case: Case, published: PublishedMessage) -> bool:
    queues = (case.vhost.queues.get(name) for name in published.queues)
    return any(queue is not None and queue.lasting for queue in queues)


def _were(things: list[PublishedMessage]) -> str:
    return "was" if len(things) == 1 else "were"


LOOP = 10
"""How often a message goes back into its queue before that is called a loop."""


def _without_dlx(case: Case, reason: str, what: str) -> Findings:
    """Messages that were given up for a reason, by queues without a dead-letter exchange; `what`
    says it in words.
    """
    lost: Counter[str] = Counter(
        death.queue
        for death in case.deaths
        if death.reason == reason and death.wanted is None and not _is_passing(case, death)
    )
    for queue, number in lost.items():
        text = f"{counted(number, 'message')} {what} queue {queue!r}"
        yield queue, f"{text}, which has no dead-letter exchange: lost"


@rule("set `x-dead-letter-exchange`, or ack what is to be dropped")
def reject_without_dlx(case: Case) -> Findings:
    """A consumer rejected a message without requeue, and its queue has no dead-letter exchange."""
    return _without_dlx(case, "rejected", "rejected without requeue, out of")


@rule("set `x-dead-letter-exchange`, or a longer time to live")
def expired_without_dlx(case: Case) -> Findings:
    """A message expired in a queue without a dead-letter exchange; queues that go away by
    themselves (exclusive, auto-delete, x-expires) may do that.
    """
    return _without_dlx(case, "expired", "expired in")


@rule("set `x-dead-letter-exchange`, or `x-overflow: reject-publish`")
def overflow_without_dlx(case: Case) -> Findings:
    """A full queue without a dead-letter exchange dropped a message to make room; queues that go
    away by themselves may do that.
    """
    return _without_dlx(case, "maxlen", "dropped to make room in")


@rule("set `x-dead-letter-exchange`")
def delivery_limit_without_dlx(case: Case) -> Findings:
    """A message came back too often to a quorum queue without a dead-letter exchange."""
    return _without_dlx(case, "delivery_limit", "over the delivery limit dropped by")


@rule("declare it before the queue")
def dead_letter_exchange_missing(case: Case) -> Findings:
    """A queue asks for a dead-letter exchange that does not exist, or did not when needed."""
    lost = Counter(
        (death.queue, death.wanted)
        for death in case.deaths
        if death.wanted is not None and death.letter is None
    )
    for queue in case.vhost.queues.values():
        wanted = queue.settings.dead_letter_exchange
        if wanted is not None and wanted not in case.vhost.exchanges:
            lost.setdefault((queue.name, wanted), 0)
    for (name, exchange), number in lost.items():
        there = exchange in case.vhost.exchanges
        text = f"queue {name!r} dead-letters to exchange {exchange!r}, which "
        text += "was not there when it was needed" if there else "does not exist"
        yield name, f"{text}: {counted(number, 'message')} lost" if number else text


@rule("bind a queue to the dead-letter exchange")
def dead_letter_unroutable(case: Case) -> Findings:
    """A dead letter reached no queue, or only one that it came from, where a broker ends the cycle:
    lost.
    """
    groups: defaultdict[tuple[str, str, str, tuple[str, ...]], int] = defaultdict(int)
    for death in case.deaths:
        letter = death.letter
        if letter is not None and not death.to and not death.held:
            groups[death.queue, letter.exchange, letter.routing_key, death.cycle] += 1
    for (queue, exchange, key, cycle), number in groups.items():
        letters = f"{counted(number, 'dead letter')} of queue {queue!r}"
        they, them = ("it", "it") if number == 1 else ("they", "them")
        if cycle:
            text = (
                f"{letters} would have come to {queue_names(cycle)} again, where {they} had been, "
                f"and no consumer rejected {them} on the way: a broker ends such a cycle: lost"
            )
        else:
            text = (
                f"{letters} went to {exchange_name(exchange)} with routing key {key!r}, and no "
                f"queue took {them}: lost"
            )
        yield queue, text


@rule("reject it without requeue, into a dead-letter exchange")
def requeue_loop(case: Case) -> Findings:
    """A message was requeued ten times or more."""
    for each in case.publications:
        times = case.steps(each, "requeued")
        if times >= LOOP:
            queue = each.queues[0] if each.queues else ""
            name = each.message.properties.message_id
            what = "a message" if name is None else f"message {name!r}"
            text = (
                f"{what} with routing key {each.message.routing_key!r} was requeued {times} times: "
                "who cannot take it should reject it without requeue, into a dead-letter exchange"
            )
            yield queue, text


def _is_passing(case: Case, death: DeadMessage) -> bool:
    queue = case.vhost.queues.get(death.queue)
    return queue is not None and is_passing(queue) and death.reason != "rejected"


SINCE = ", and its client has neither opened another channel nor connected anew since"


@rule("close it, with `with`")
def leaked_connection(case: Case) -> Findings:
    """A connection is open at the end of the test."""
    for connection in sorted(case.vhost.connections, key=name_of_connection):
        name = name_of_connection(connection)
        there = counted(connection.channels, "channel")
        consumers = sum(len(channel.consumers) for channel in connection.channels)
        yield name, f"{name} is still open, with {there} and {counted(consumers, 'consumer')}"


@rule("look at the channel, and open another one; `unhandled-error:404` is one reply code")
def unhandled_error(case: Case) -> Findings:
    """A client got an error while it waited for no answer, and did not go on after it."""
    for each in _errors(case):
        if not each.awaited:
            text = f"{each.to} got {_error(each)}, while it waited for no answer{SINCE}"
            yield _subject(each), text


@rule("handle it; where the test provokes it, ask for it: `broker.errors(404)`", optional=True)
def swallowed_error(case: Case) -> Findings:
    """A call of a client was answered with an error, and the client did not go on after it."""
    for each in _errors(case):
        if each.awaited:
            yield _subject(each), f"{each.to} got {_error(each)}{SINCE}"


def _errors(case: Case) -> Iterator[SentError]:
    for each in case.recorder.errors.of(case.vhost.name):
        if each.unhandled and not each.by_test and not each.looked_at:
            yield each


def _subject(error: SentError) -> str:
    """By what it can be silenced: the reply code, which is the same in each run."""
    return str(error.code or "cancelled")


def _error(error: SentError) -> str:
    return f"{error.code} {error.text}" if error.code else error.text


@rule("ack it, also where the consumer fails")
def leaked_unacked(case: Case) -> Findings:
    """A delivery was neither acked nor rejected."""
    for connection in sorted(case.vhost.connections, key=name_of_connection):
        for channel in connection.channels:
            held: dict[str, int] = {}
            for entry in channel.unacked.values():
                held[entry.queue.name] = held.get(entry.queue.name, 0) + 1
            for queue, number in held.items():
                text = f"{counted(number, 'delivery', 'deliveries')} of queue {queue!r} on"
                yield queue, f"{text} {name_of_channel(channel)} {_was(number)} never acked"


@rule("make it `exclusive`, or set `x-expires`")
def leaked_queue(case: Case) -> Findings:
    """A queue without consumers that was to go away stays: an auto-delete one that never had any,
    or one that the broker named.
    """
    for queue in case.vhost.queues.values():
        if queue.consumers.all or queue.owner is not None or queue.settings.expires is not None:
            continue
        if queue.declaration.auto_delete:
            text = (
                f"queue {queue.name!r} is auto-delete and never had a consumer, so it stays; "
                "x-expires would end it"
            )
            yield queue.name, text
        elif queue.name.startswith(GENERATED):
            text = (
                f"queue {queue.name!r}, which the broker named, is left behind: exclusive, "
                "auto-delete or x-expires would end it"
            )
            yield queue.name, text


@rule("ack, or leave it out", optional=True)
def prefetch_without_ack(case: Case) -> Findings:
    """A consumer that does not ack has a prefetch, which has no effect."""
    for queue in case.vhost.queues.values():
        for consumer in queue.consumers.all:
            if consumer.no_ack and consumer.prefetch:
                text = (
                    f"{name_of_consumer(consumer)} has a prefetch of {consumer.prefetch}, which "
                    f"has no effect, as it does not ack: queue {queue.name!r} gives it everything"
                )
                yield queue.name, text


def _was(number: int) -> str:
    return "was" if number == 1 else "were"


@rule("set `x-overflow: reject-publish`")
def priority_with_max_length(case: Case) -> Findings:
    """A queue with priorities has a length limit, and drops the most important messages first."""
    for queue in case.vhost.queues.values():
        settings = queue.settings
        limits = {"max-length": settings.max_length, "max-length-bytes": settings.max_length_bytes}
        limit = ", ".join(f"{name} {most}" for name, most in limits.items() if most is not None)
        if settings.max_priority and limit and settings.overflow == "drop-head":
            text = (
                f"queue {queue.name!r} has x-max-priority {settings.max_priority} and {limit}: "
                "once it is full, drop-head drops the message of the highest priority first; "
                "x-overflow reject-publish refuses the new one instead"
            )
            yield queue.name, text


@rule("declare it")
def alternate_exchange_missing(case: Case) -> Findings:
    """An exchange has an alternate exchange that does not exist."""
    exchanges = case.vhost.exchanges
    for exchange in exchanges.values():
        wanted = exchange.alternate
        if wanted and wanted not in exchanges:
            near = suggestion(wanted, [name for name in exchanges if name])
            text = f"exchange {exchange.name!r} has the alternate exchange {wanted!r}, which"
            yield exchange.name, f"{text} does not exist{near}"


@rule(
    "name the plugin in `minibroker_plugins` if yours has it; instead of `x-delayed-message` wait "
    "in a queue with `x-message-ttl`"
)
def needs_plugin(case: Case) -> Findings:
    """An exchange has a type that a RabbitMQ knows only with a plugin."""
    for exchange in case.vhost.exchanges.values():
        missing = missing_plugin(exchange.type, exchange.arguments, case.plugins)
        if missing is not None:
            kind, plugin = missing
            text = (
                f"exchange {exchange.name!r} needs the type {kind}, which a RabbitMQ has only with "
                f"the plugin {plugin}: where yours has it, name it in minibroker_plugins"
            )
            yield exchange.name, text
