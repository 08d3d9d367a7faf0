"""Traces a message through the exchanges as the router would, recording the reasons.

Nothing is published, cached or held. Not thread-safe: callers must hold the broker lock.
`minibroker/model/routing.py` is authoritative, and tests compare the two.
"""

from __future__ import annotations

from ...errors import AMQPError
from ...wire.fields import Table
from ...wire.properties import PLAIN, Properties
from ..declare import check_name
from ..direct_reply import ReplyQueue
from ..exchanges import (
    Binding,
    DefaultExchange,
    Exchange,
)
from ..exchanges.delayed import X_DELAY, milliseconds_in, released
from ..message import Message, inspected, sender_selected
from ..naming import exchange_name
from ..queues import BaseQueue
from ..vhost import VHost
from .hints import suggestion
from .in_queue import report
from .notes import named_exchanges, notes_on, on_unknown
from .records import Alternate, BindingReport, Explanation, HoldReport, Hop
from .rules import BindingMatch, Key, Question, matches_of


def explain(
    vhost: VHost,
    exchange: str,
    routing_key: str = "",
    headers: Table | None = None,
    properties: Properties = PLAIN,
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

    Raises:
        TypeError: The exchange name or routing key is not a string.
    """
    if headers is not None:
        properties = properties.replace(headers=headers)
    headers = properties.headers or {}
    made = Explanation(exchange, routing_key, dict(headers), [f"routing key {routing_key!r}"])
    try:
        message, keys = _published(vhost, exchange, routing_key, properties)
    except AMQPError as error:
        made.refused = f"{error.reply_code} {error.reply_name} - {error}"
        if exchange not in vhost.exchanges:
            made.notes += on_unknown(vhost, exchange, routing_key)
        return made
    made.keys = [str(key) for key in keys]
    walk = Walk(vhost, message, keys)
    walk.run(vhost.exchanges[exchange], "where it is published")
    _fill(made, walk, message)
    return made


def _published(
    vhost: VHost, exchange: str, routing_key: str, properties: Properties
) -> tuple[Message, list[Key]]:
    """Validate the publish in the same order as a channel, and return the message and its keys."""
    check_name("exchange", exchange)
    check_name("routing key", routing_key)
    vhost.declarations.check_publishable(exchange)
    message = inspected(exchange, routing_key, properties, b"")
    cc, bcc = sender_selected(properties.headers)
    keys = [Key(routing_key, "routing key")]
    keys += [Key(key, "CC key") for key in cc] + [Key(key, "BCC key") for key in bcc]
    return message, keys


def _fill(made: Explanation, walk: Walk, message: Message) -> None:
    """Copy a walk's results into the explanation, and trace delayed messages after release."""
    queues = list(walk.queues)
    if walk.vhost.profile.replies_leave_at_once:
        made.replies = tuple(queue.name for queue in queues if not queue.keeps)
        queues = [queue for queue in queues if queue.keeps]
    made.hops = list(walk.hops.values())
    made.reports = [report(queue, message) for queue in queues]
    later: dict[str, None] = {}
    for exchange in walk.holders:
        hop = walk.hops[exchange]
        assert hop.held_for is not None
        made.held.append(HoldReport(exchange.name, hop.held_for))
        then = Walk(walk.vhost, released(message), walk.keys)
        then.run(exchange, f"after {hop.held_for} ms")
        hop.later = list(then.hops.values())
        del hop.later[0].notes[0]  # the note that the delay has elapsed
        later.update(dict.fromkeys(queue.name for queue in then.queues))
    made.later = tuple(later)


class Walk:
    """A breadth-first traversal of a virtual host's exchanges that visits each one once."""

    def __init__(self, vhost: VHost, message: Message, keys: list[Key]) -> None:
        self.vhost = vhost
        self.keys = keys
        self.question = Question(message, keys)
        self.queues: dict[BaseQueue, None] = {}
        self.holders: list[Exchange] = []
        self.hops: dict[Exchange, Hop] = {}

    def run(self, start: Exchange, came: str) -> None:
        """Traverse from `start`; `via` describes how the message got there."""
        waiting = [start]
        self._enter(start, came)
        for exchange in waiting:  # the list grows during iteration, as in the router
            waiting += self._visit(exchange, self.hops[exchange])

    def _visit(self, exchange: Exchange, hop: Hop) -> list[Exchange]:
        """Fill in an exchange's hop, and return the exchanges to visit next."""
        if exchange.holds(self.question.message):
            self.holders.append(exchange)
            hop.held_for = milliseconds_in(self.question.message.headers[X_DELAY])
            return []
        if isinstance(exchange, DefaultExchange):
            matches = self._by_name(exchange)
        else:
            matches = matches_of(exchange, self.question)
        hop.bindings = [_reported(each) for each in matches]
        following = self._follow(hop, matches)
        if exchange.alternate:
            matched = any(each.by for each in matches)
            following += self._alternate(exchange.alternate, hop, matched)
        hop.notes = notes_on(exchange, self.vhost, self.question, matches)
        return following

    def _by_name(self, default: DefaultExchange) -> list[BindingMatch]:
        """Return the default exchange's implicit bindings that match."""
        found: dict[str, BindingMatch] = {}
        for place, key in enumerate(self.keys):
            if key.text in found:
                found[key.text].by.append(place)
                continue
            queue = self.vhost.queues.get(key.text)
            because = f"{key} is the name of the queue"
            if queue is None:
                queue = default.replies.get(key.text)
                because = f"{key} is an active direct reply-to address"
            if queue is not None:
                binding = Binding(default, queue, key.text, {})
                found[key.text] = BindingMatch(binding, because, [place])
        return list(found.values())

    def _follow(self, hop: Hop, matches: list[BindingMatch]) -> list[Exchange]:
        """Collect the matched queues, and return the matched exchanges not yet visited."""
        following: list[Exchange] = []
        for place in range(len(self.keys)):  # key by key, as in the router
            for each, said in zip(matches, hop.bindings, strict=True):
                if place not in each.by:
                    continue
                destination = each.binding.destination
                if not isinstance(destination, Exchange):
                    self.queues[destination] = None
                elif destination not in self.hops:
                    said.hop = self._enter(destination, f"bound to {exchange_name(hop.exchange)}")
                    following.append(destination)
                elif said.hop is None and place == each.by[0]:
                    said.because += "; already visited"
        return following

    def _enter(self, exchange: Exchange, came: str) -> Hop:
        hop = self.hops[exchange] = Hop(exchange.name, exchange.type, came)
        return hop

    def _alternate(self, name: str, hop: Hop, matched: bool) -> list[Exchange]:
        """Report on the alternate exchange, and return it in a list if it is to be visited next."""
        said = hop.alternate = Alternate(name, False, "no binding matched")
        exchange = self.vhost.exchanges.get(name)
        if matched:
            said.because = "a binding matched"
            if all(binding.kind == "exchange" for binding in hop.bindings if binding.matched):
                said.because += ", even if that exchange routes to no queue"
        elif exchange is None:
            said.because += (
                f", but it does not exist{suggestion(name, named_exchanges(self.vhost))}"
            )
        else:
            said.taken = True
            if exchange not in self.hops:
                came = f"the alternate of {exchange_name(hop.exchange)}"
                said.hop = self._enter(exchange, came)
                return [exchange]
            said.because += "; already visited"
        return []


def _reported(match: BindingMatch) -> BindingReport:
    binding = match.binding
    destination = binding.destination
    kind = "exchange" if isinstance(destination, Exchange) else "queue"
    if isinstance(destination, ReplyQueue):
        kind = "reply"
    arguments: dict[str, object] = dict(binding.arguments)
    return BindingReport(
        destination.name, kind, binding.routing_key, arguments, bool(match.by), match.because
    )
