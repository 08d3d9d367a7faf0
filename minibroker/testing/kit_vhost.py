"""Everything that a test asks of one virtual host: assertions, waiting, and why things are so."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Self
from urllib.parse import quote

from ..broker.local import LocalConnection
from ..model.exchanges import DelayedExchange
from ..model.explaining import Explanation, explain
from ..model.queues import BaseQueue, Entry
from ..model.vhost import VHost
from ..wire.fields import Table
from ..wire.properties import PLAIN, Properties
from .assertions import Assertions, QueueState, description, no_queue
from .consumers import Consumers, OwnClients
from .faults import Faults
from .lint import Finding, lint
from .matching import ANYTHING, a_list, matches
from .reports import Journey, journeys, summary
from .watching import SentError
from .watching.messages import (
    DeadMessage,
    PublishedMessage,
    QueuedMessage,
    original_of,
    ready_entries,
)

if TYPE_CHECKING:
    from .kit_broker import TestBroker


class Questions(Assertions):
    """What a test can ask and assert about one virtual host. Thread-safe."""

    _broker: TestBroker
    _vhost_name: str

    # -- where the answers come from

    @contextmanager
    def _current(self) -> Iterator[VHost]:
        """The virtual host, under the broker's lock. Raises KeyError if it is gone.

        The servers first read what clients sent: a publish has no answer, so it may still lie in a
        socket when the test asks.
        """
        self._broker.settler.catch_up()
        with self._broker.model.guard:
            yield self._broker.vhosts[self._vhost_name]

    def _all_published(self) -> list[PublishedMessage]:
        with self._current() as vhost:
            return self._broker.recorder.publications(vhost.name)

    def _all_given_up(self) -> list[DeadMessage]:
        with self._current() as vhost:
            return self._broker.recorder.dead_letters(vhost.name)

    def _summary(self) -> str:
        if self._vhost_name not in self._broker.vhosts:
            return ""
        with self._current() as vhost:
            return summary(self._broker, vhost)

    def _gap(self) -> str:
        return self._broker.recorder.gap(self._vhost_name)

    def _state(self, queue: str) -> QueueState:
        __tracebackhide__ = True
        with self._current() as vhost:
            found = self._looked_at(vhost, queue)
            there = [self._queued(entry) for entry in ready_entries(found)]
            return QueueState(len(there), found.unacked, len(found.consumers), lambda: there)

    def unacked(self, queue: str) -> list[QueuedMessage]:
        """What consumers of a queue hold and have not acked."""
        __tracebackhide__ = True
        with self._current() as vhost:
            found = self._looked_at(vhost, queue)
            return [self._queued(each) for each in vhost.handed_out() if each.queue is found]

    def _looked_at(self, vhost: VHost, name: str) -> BaseQueue:
        """A queue that the test asks about; from now on the lint does not call it unread."""
        __tracebackhide__ = True
        if name not in vhost.queues:
            raise AssertionError(no_queue(name, vhost.queues))
        self._broker.recorder.looked_at.add((vhost.name, name))
        return vhost.queues[name]

    def _queued(self, entry: Entry) -> QueuedMessage:
        trail = self._broker.recorder.known_in(entry)
        requeued = None if trail is None else trail.count("requeued")
        return QueuedMessage(original_of(entry), entry.redelivered, entry.expires, requeued)

    # -- where it is

    @property
    def url(self) -> str:
        """Its AMQP URL, on a free port of 127.0.0.1; no socket is open before this is asked."""
        return self._at(self._broker.server.url)

    @property
    def native_url(self) -> str:
        """The same for MiniBroker's own client and protocol."""
        return self._at(self._broker.server.native_url)

    def _at(self, url: str) -> str:
        scheme, _, rest = url.partition("://")
        return f"{scheme}://guest:guest@{rest}/{quote(self._vhost_name, safe='')}"

    # -- waiting

    def settle(
        self,
        timeout: float | None = None,
        *,
        drive: Callable[[], object] | None = None,
        consumed: Collection[str] = (),
    ) -> None:
        """Return when nothing is in flight any more: every message is acked, dead-lettered, or lies
        in a queue where no consumer can take it, and nothing is due.

        Args:
            timeout: seconds to wait for that; None for what `set_patience` says, which is 5.
            drive: called again and again meanwhile, for a consumer that runs in this very thread:
                `lambda: connection.drain_events(timeout=0)`.
            consumed: names of queues that somebody has to consume: for a worker that is still
                connecting, or comes back after a lost connection.

        Raises NotSettled, which is an AssertionError and a TimeoutError, with who holds what.
        """
        __tracebackhide__ = True
        self._broker.settler.settle(self._settling, timeout, drive, a_list("consumed", consumed))

    async def settle_async(
        self,
        timeout: float | None = None,  # noqa: ASYNC109 -- as `settle`
        *,
        consumed: Collection[str] = (),
    ) -> None:
        """As `settle`, in a coroutine: the loop goes on meanwhile."""
        consumed = a_list("consumed", consumed)
        await self._broker.settler.settle_async(self._settling, timeout, consumed)

    def _settling(self) -> list[VHost]:
        vhost = self._broker.vhosts.get(self._vhost_name)
        return [] if vhost is None else [vhost]

    # -- consumers of the code under test

    def consumers(self) -> Consumers:
        """Runs consumers in threads for as long as its context lasts: `with broker.consumers() as
        run: run(work, url)`. The fixture `broker_consumer` is that; see there.
        """
        return Consumers(OwnClients(self._broker.model, self._vhost_name))

    # -- between two tests

    def empty(self, timeout: float | None = None) -> None:
        """Remove all messages, take faults back, and forget what happened; clients stay connected.

        For an application that is started once for many tests: its consumers, queues, exchanges and
        bindings are left alone, and the clock stays where it is. What consumers are at work with
        they may finish within `timeout` seconds, as of `settle`; raises NotSettled, with who holds
        what, if they do not. Warns of faults that never happened; those that name another virtual
        host stay. Messages that a worker of Celery keeps for their time stay with it.
        """
        __tracebackhide__ = True
        broker = self._broker
        unused = broker.faults.take_unused(self._vhost_name)
        broker.faults.clear(self._vhost_name)
        self._purge()
        self.settle(timeout)
        self._purge()  # what they have published meanwhile
        broker.faults.forget(self._vhost_name)
        with broker.model.guard:
            broker.recorder.forget(self._vhost_name)
        broker.report_unused(unused)

    def _purge(self) -> None:
        with self._current() as vhost, self._broker.recorder.aside():
            for exchange in vhost.exchanges.values():
                if isinstance(exchange, DelayedExchange):
                    exchange.delete()  # what it holds: it stays
            for queue in vhost.queues.values():
                queue.purge()

    # -- why

    def errors(self, code: object = ANYTHING) -> list[SentError]:
        """The errors that clients got, oldest first: `errors(404)`, or all of them.

        Each has `code`, `text` and `to`, the channel or connection that was closed. What a test
        asked for is no finding of the lint any more.
        """
        with self._current() as vhost:
            sent = self._broker.recorder.errors.of(vhost.name)
            found = [each for each in sent if matches(code, each.code)]
            for each in found:
                each.looked_at = True
            return found

    def explain(
        self,
        exchange: str,
        routing_key: str = "",
        headers: Table | None = None,
        properties: Properties = PLAIN,
    ) -> Explanation:
        """Where a message would go, and why: every binding on the way, matched or not.

        Nothing is published. `str` of the result is for reading; what would be refused is told in
        it, too.
        """
        with self._current() as vhost:
            return explain(vhost, exchange, routing_key, headers, properties)

    def lint(self, ignore: Iterable[str] = (), also: Iterable[str] = ()) -> list[Finding]:
        """What is wrong with the topology, or was wrong with how it was used, so far.

        `ignore` are codes of rules that are not asked, as `unread-queue` or `unread-queue:audit*`
        for some queues; `also` codes of rules that are asked only then. Raises ValueError for a
        code that there is not. What clients have sent is read before.
        """
        with self._current() as vhost:
            return lint(vhost, self._broker.recorder, ignore, also, self._broker.plugins)

    def journey(self, message_id: object, **properties: object) -> Journey:
        """What became of the messages with this `message_id`: every step, in order.

        Other properties find messages, too: `journey(ANY, correlation_id="7")`. `str` of the
        result is for reading. Raises LookupError when there is no such message.
        """
        asked = {"message_id": message_id, **properties}
        found = self._published_as(description(ANYTHING, ANYTHING, ANYTHING, None, asked))
        with self._broker.model.guard:
            return journeys(self._broker.recorder, self._vhost_name, found, asked)


class TestVHost(Questions):
    """A virtual host of a `TestBroker`. Thread-safe; `with` deletes it at the end."""

    __test__ = False  # pytest: no class of tests

    def __init__(self, broker: TestBroker, name: str) -> None:
        self.broker = self._broker = broker
        self.name = self._vhost_name = name

    @property
    def faults(self) -> Faults:
        """Those of the whole broker; they are taken back when the virtual host is deleted, but for
        those that name another one.
        """
        return self.broker.faults

    def connect(self, user: str = "guest") -> LocalConnection:
        """Open a connection within this process; see `Broker.connect`."""
        return self.broker.connect(self.name, user)

    def close(self) -> None:
        """Delete the virtual host with all that is in it; its connections are closed."""
        self.faults.clear(self.name)
        with suppress(KeyError):
            self.broker.delete_vhost(self.name)
            with self.broker.model.guard:
                self.broker.recorder.forget(self.name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<TestVHost {self.name!r}>"
