"""Traces a message through the exchanges as the router would, recording the reasons.

Nothing is published, cached or held. Not thread-safe: callers must hold the broker lock.
`minibroker/model/routing.py` is authoritative, and tests compare the two.
"""

from __future__ import annotations

from math import inf

from ...errors import AMQPError
from ...wire.fields import Table
from ...wire.properties import PLAIN, X_DELAY, Properties, parse_delay
from ..declare import check_name
from ..direct_reply import ReplyQueue
from ..exchanges import (
    Binding,
    DefaultExchange,
    Exchange,
)
from ..exchanges.delayed import with_delay_negated
from ..message import Message, build_message, parse_cc_bcc
from ..naming import describe_exchange
from ..queues import BaseQueue
from ..vhost import VHost
from .budget import Budget
from .hints import suggestion
from .in_queue import explain_queue
from .notes import exchange_notes, named_exchanges, unknown_exchange_notes
from .records import Alternate, BindingReport, Explanation, HoldReport, Hop
from .rules import BindingMatch, Key, RoutingQuery, match_bindings


def explain(
    vhost: VHost,
    exchange: str,
    routing_key: str = "",
    headers: Table | None = None,
    properties: Properties = PLAIN,
    max_work: float = inf,
) -> Explanation:
    """Explain where a message published now would be routed, binding by binding.

    The virtual host is not modified, and permissions are not checked. A publish that the broker
    would reject does not raise; see `Explanation.refused`.

    Args:
        vhost: The virtual host. The caller must hold the broker lock.
        exchange: The exchange name. Empty means the default exchange.
        routing_key: The message's routing key.
        headers: The message's headers, including any CC and BCC.
        properties: Other properties that affect the result: `expiration`, and any property that an
            exchange hashes.
        max_work: A limit on the size of the explanation, such as `MAX_WORK`.

    Raises:
        TypeError: The exchange name or routing key is not a string.
        ValueError: The explanation would exceed `max_work`.
    """
    if headers is not None:
        properties = properties.replace(headers=headers)
    headers = properties.headers or {}
    explanation = Explanation(
        exchange, routing_key, dict(headers), [f"routing key {routing_key!r}"]
    )
    try:
        message, keys = _build_message(vhost, exchange, routing_key, properties)
    except AMQPError as error:
        explanation.refused = f"{error.reply_code} {error.reply_name} - {error}"
        if exchange not in vhost.exchanges:
            explanation.notes += unknown_exchange_notes(vhost, exchange, routing_key)
        return explanation
    return _trace(explanation, vhost, message, keys, max_work)


def explain_message(vhost: VHost, message: Message, max_work: float = inf) -> Explanation:
    """Explain where an existing message, such as a dead letter, would be routed now.

    The message's exchange must exist, and may be internal. The caller must hold the broker lock.
    Raises `ValueError` if the explanation would exceed `max_work`.
    """
    explanation = Explanation(message.exchange, message.routing_key, dict(message.headers), [])
    keys = [Key(message.routing_key, "routing key")]
    keys += [Key(key, "CC or BCC key") for key in message.extra_keys]
    return _trace(explanation, vhost, message, keys, max_work)


def _trace(
    explanation: Explanation, vhost: VHost, message: Message, keys: list[Key], max_work: float
) -> Explanation:
    explanation.keys = [str(key) for key in keys]
    budget = Budget(max_work, [key.text for key in keys], message.headers)
    walk = Walk(vhost, message, keys, budget)
    walk.run(vhost.exchanges[message.exchange], "where it is published")
    _fill_explanation(explanation, walk, message)
    return explanation


def _build_message(
    vhost: VHost, exchange: str, routing_key: str, properties: Properties
) -> tuple[Message, list[Key]]:
    """Validate the publish in the same order as a channel, and return the message and its keys."""
    check_name("exchange", exchange)
    check_name("routing key", routing_key)
    vhost.declarations.check_publishable(exchange)
    message = build_message(exchange, routing_key, properties, b"")
    cc, bcc = parse_cc_bcc(properties.headers)
    keys = [Key(routing_key, "routing key")]
    keys += [Key(key, "CC key") for key in cc] + [Key(key, "BCC key") for key in bcc]
    return message, keys


def _fill_explanation(explanation: Explanation, walk: Walk, message: Message) -> None:
    """Copy a walk's results into the explanation, and trace delayed messages after release."""
    queues = list(walk.queues)
    if walk.vhost.profile.replies_leave_at_once:
        explanation.replies = tuple(queue.name for queue in queues if not queue.stores_messages)
        queues = [queue for queue in queues if queue.stores_messages]
    explanation.hops = list(walk.hops.values())
    explanation.reports = [explain_queue(queue, message) for queue in queues]
    later: dict[str, None] = {}
    for exchange in walk.holders:
        hop = walk.hops[exchange]
        assert hop.held_for is not None
        explanation.held.append(HoldReport(exchange.name, hop.held_for))
        then = Walk(walk.vhost, with_delay_negated(message), walk.keys, walk.budget)
        then.run(exchange, f"after {hop.held_for} ms")
        hop.later = list(then.hops.values())
        del hop.later[0].notes[0]  # the note that the delay has elapsed
        later.update(dict.fromkeys(queue.name for queue in then.queues))
    explanation.later = tuple(later)


class Walk:
    """A breadth-first traversal of a virtual host's exchanges that visits each one once."""

    def __init__(self, vhost: VHost, message: Message, keys: list[Key], budget: Budget) -> None:
        self.vhost = vhost
        self.budget = budget
        self.keys = keys
        self.query = RoutingQuery(message, keys)
        self.queues: dict[BaseQueue, None] = {}
        self.holders: list[Exchange] = []
        self.hops: dict[Exchange, Hop] = {}

    def run(self, start: Exchange, via: str) -> None:
        """Follow the message's route from exchange `start`, filling in `hops`, `queues` and
        `holders`.

        `via` describes how the message reached `start`.
        """
        waiting = [start]
        self._enter(start, via)
        for exchange in waiting:  # the list grows during iteration, as in the router
            waiting += self._visit(exchange, self.hops[exchange])

    def _visit(self, exchange: Exchange, hop: Hop) -> list[Exchange]:
        """Fill in an exchange's hop, and return the exchanges to visit next."""
        self.budget.spend_on_exchange(exchange)
        if exchange.would_hold(self.query.message):
            self.holders.append(exchange)
            hop.held_for = parse_delay(self.query.message.headers[X_DELAY])
            return []
        if isinstance(exchange, DefaultExchange):
            matches = self._match_default_exchange(exchange)
        else:
            matches = match_bindings(exchange, self.query)
        hop.bindings = [_to_report(each) for each in matches]
        following = self._follow(hop, matches)
        if exchange.alternate:
            matched = any(each.key_indexes for each in matches)
            following += self._follow_alternate(exchange.alternate, hop, matched)
        hop.notes = exchange_notes(exchange, self.vhost, self.query, matches)
        return following

    def _match_default_exchange(self, default: DefaultExchange) -> list[BindingMatch]:
        """Return the default exchange's implicit bindings that match."""
        found: dict[str, BindingMatch] = {}
        for index, key in enumerate(self.keys):
            if key.text in found:
                found[key.text].key_indexes.append(index)
                continue
            queue = self.vhost.queues.get(key.text)
            because = f"{key} is the name of the queue"
            if queue is None:
                queue = default.replies.get(key.text)
                because = f"{key} is an active direct reply-to address"
            if queue is not None:
                binding = Binding(default, queue, key.text, {})
                found[key.text] = BindingMatch(binding, because, [index])
            else:
                self.budget.spend_on_suggestion(key.text, self.vhost.queues)
        return list(found.values())

    def _follow(self, hop: Hop, matches: list[BindingMatch]) -> list[Exchange]:
        """Collect the matched queues, and return the matched exchanges not yet visited."""
        following: list[Exchange] = []
        matched = [pair for pair in zip(matches, hop.bindings, strict=True) if pair[0].key_indexes]
        matched.sort(key=lambda pair: pair[0].key_indexes[0])  # key by key, as in the router
        for each, binding_report in matched:
            destination = each.binding.destination
            if not isinstance(destination, Exchange):
                self.queues[destination] = None
            elif destination in self.hops:
                binding_report.because += "; already visited"
            else:
                via = f"bound to {describe_exchange(hop.exchange)}"
                binding_report.hop = self._enter(destination, via)
                following.append(destination)
        return following

    def _enter(self, exchange: Exchange, via: str) -> Hop:
        hop = self.hops[exchange] = Hop(exchange.name, exchange.type, via)
        return hop

    def _follow_alternate(self, name: str, hop: Hop, matched: bool) -> list[Exchange]:
        """Report on the alternate exchange, and return it in a list if it is to be visited next."""
        alternate = hop.alternate = Alternate(name, False, "no binding matched")
        exchange = self.vhost.exchanges.get(name)
        if matched:
            alternate.because = "a binding matched"
            if all(binding.kind == "exchange" for binding in hop.bindings if binding.matched):
                alternate.because += ", even if that exchange routes to no queue"
        elif exchange is None:
            self.budget.spend_on_suggestion(name, self.vhost.exchanges)
            alternate.because += (
                f", but it does not exist{suggestion(name, named_exchanges(self.vhost))}"
            )
        else:
            alternate.taken = True
            if exchange not in self.hops:
                via = f"the alternate of {describe_exchange(hop.exchange)}"
                alternate.hop = self._enter(exchange, via)
                return [exchange]
            alternate.because += "; already visited"
        return []


def _to_report(match: BindingMatch) -> BindingReport:
    binding = match.binding
    destination = binding.destination
    kind = "exchange" if isinstance(destination, Exchange) else "queue"
    if isinstance(destination, ReplyQueue):
        kind = "reply"
    arguments: dict[str, object] = dict(binding.arguments)
    return BindingReport(
        destination.name,
        kind,
        binding.routing_key,
        arguments,
        bool(match.key_indexes),
        match.reason,
    )
