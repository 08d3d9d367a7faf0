"""Taking messages: no pull is broken off, and what a pull brings late is not left lying.

NATS has no word for the end of a pull; who only stops listening loses what is on its way, for as
long as a lease lasts. So a pull ends by its own size or the server's word. Where several queues are
waited for, the pulls of the others stay open for a moment: what they bring then goes to the next
who wants it, or back. Runs in an event loop.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from ..driver import Leased
from .messages import Token, leased_of
from .wire import PATIENCE, APIError, Wire, status_of

CONSUMER = "minibroker"
"""The durable consumer of each queue, which all clients share."""
NAK = b"-NAK"
MOMENT = 0.05
"""Seconds that are waited for more, where a server does not say that there is no more."""
HOLD = 1.0
"""Seconds that a message which came late is kept for the next who wants it, at most."""
ON_ITS_WAY = 0.1
"""The part of a lease that is taken as used up when a message comes: the server counts from when it
sent it."""
NOTHING = frozenset({"404", "408"})
"""The statuses of a pull that ended without what was asked for: nothing there, time over."""


class PullRequest(NamedTuple):
    """So many messages of a queue."""

    queue: str
    stream: str
    subject: str
    most: int


@dataclass(slots=True, eq=False)
class Pull:
    """A request for messages that was sent: open, or ended."""

    queue: str
    stream: str
    left: int
    end: float
    """When it has ended at the latest, by the loop's clock."""
    came: bool = False
    """Whether it brought anything."""
    status: str = ""
    """How the server ended it."""
    ended: bool = False

    @property
    def is_odd(self) -> bool:
        """Whether it ended for another reason than that nothing is there."""
        return self.status != "" and self.status not in NOTHING


class Inbox:
    """Where pulls are answered: one of each subject at a time."""

    def __init__(
        self,
        wire: Wire,
        lease_seconds: float,
        changed: Callable[[], None],
        came_late: Callable[[Leased], None],
    ) -> None:
        """`changed` is called after each answer, `came_late` with what nobody waits for."""
        self._wire = wire
        self._lease_seconds = lease_seconds
        self._changed = changed
        self._came_late = came_late
        self._name: str = wire.client.new_inbox()
        self._pulls: dict[str, Pull] = {}
        """By subject, and by where the server says that it has ended."""
        self._number = 0
        self._subscription: Any = None
        self.taken: list[Leased] | None = None
        """Where messages go while somebody waits for them."""

    async def open(self) -> None:
        """Listen, for good."""
        self._subscription = await self._wire.client.subscribe(
            f"{self._name}.*", cb=self._came, pending_msgs_limit=0, pending_bytes_limit=0
        )

    async def _came(self, message: Any) -> None:
        pull = self._pulls.get(message.subject)
        if pull is None:
            return
        if not message.reply:  # a status
            pull.status = status_of(message)
            pull.ended = True
        else:
            pull.came = True
            pull.left -= 1
            pull.ended = pull.ended or pull.left <= 0
            until = asyncio.get_running_loop().time() + self._lease_seconds * (1 - ON_ITS_WAY)
            receive = self._came_late if self.taken is None else self.taken.append
            receive(leased_of(pull.queue, message, until))
        self._changed()

    async def end(self) -> None:
        """End all pulls: the server forgets those that nobody listens for when it looks at them.

        It is asked to look now. Else what is given back would be offered to them, and lose its
        place before other messages.

        `drain` alone stops listening at the server's PONG, which may overtake a message. A consumer
        sends its answers in order, so its refusal of a malformed pull comes after the last message.
        Source: nats-server, server/consumer.go.
        """
        streams = {pull.stream for pull in self._pulls.values() if not pull.ended}
        # nats-py has no public call that unsubscribes at the server and goes on listening.
        await self._wire.within(self._wire.client._send_unsubscribe(self._subscription._id))
        await self._wire.ask([(_pull_subject(stream), b"{", None) for stream in streams])
        for stream in streams:
            with suppress(APIError):  # the queue is gone
                await self._wire.api(f"CONSUMER.INFO.{stream}.{CONSUMER}")
        await self._wire.within(self._subscription.drain())
        for pull in self._pulls.values():
            pull.ended = True
        self._changed()

    def is_idle(self, now: float) -> bool:
        """Whether nothing comes any more."""
        return all(pull.ended or now > pull.end for pull in self._pulls.values())

    async def pull(self, wanted: Sequence[PullRequest], wait: float) -> list[Pull]:
        """Ask for what is there, or else for the first that comes in so many seconds."""
        self._pulls.clear()
        end = asyncio.get_running_loop().time() + wait + PATIENCE
        pulls = []
        for each in wanted:
            self._number += 1
            reply = f"{self._name}.{self._number}"
            pull = Pull(each.queue, each.stream, each.most, end)
            self._pulls[each.subject] = self._pulls[reply] = pull
            request: dict[str, Any] = {"batch": each.most, "no_wait": True}
            if wait > 0:  # with both, it waits only where nothing is there
                request["expires"] = int(wait * 1e9)
            subject = _pull_subject(each.stream)
            await self._wire.client.publish(subject, json.dumps(request).encode(), reply)
            pulls.append(pull)
        return pulls


class Puller:
    """Takes messages from consumers. Not thread-safe: used in its loop alone."""

    def __init__(self, wire: Wire, lease_seconds: float) -> None:
        self._wire = wire
        self._lease_seconds = lease_seconds
        self._hold = min(HOLD, lease_seconds / 4)
        self._inboxes: list[Inbox] = []
        self._open: dict[str, Pull] = {}
        """The last pull of each queue that waits beside others."""
        self._late: dict[Token, Leased] = {}
        self._interrupted = 0
        """How often."""
        self._events: set[asyncio.Event] = set()
        """Of those who wait."""
        self._tasks: set[asyncio.Task[None]] = set()
        wire.watchers.add(self._changed)

    async def take(
        self, wanted: Sequence[PullRequest], wait: float, taken: list[Leased]
    ) -> set[str]:
        """Add to `taken` what is there, waiting up to `wait` seconds for the first.

        Returns the queues whose pull ended for another reason, such as that they are gone. When it
        is cancelled, what is in `taken` is the caller's matter.
        """
        if self._hand_out(wanted, taken):
            return set()
        alone, before = len(wanted) == 1, self._interrupted
        pulls = await self._pull(wanted, wait if alone else 0.0, taken)
        odd = {pull.queue for pull in pulls if pull.is_odd}
        there = [each._replace(most=1) for each in wanted if each.queue not in odd]
        if there and wait > 0 and not (taken or alone) and self._interrupted == before:
            pulls = await self._pull(there, wait, taken)
            odd |= {pull.queue for pull in pulls if pull.is_odd}
        self._keep(wanted, taken)
        return odd

    async def _pull(
        self, wanted: Sequence[PullRequest], wait: float, taken: list[Leased]
    ) -> list[Pull]:
        self._wire.check()
        loop = asyncio.get_running_loop()
        beside = wait > 0 and len(wanted) > 1
        # Open ones are not opened again: with every message there would be one more.
        old = [pull for each in wanted if beside and (pull := self._waiting(each.queue))]
        covered = {pull.queue for pull in old}
        inbox = await self._free()
        inbox.taken = taken
        event = asyncio.Event()
        self._events.add(event)
        pulls: list[Pull] = []
        try:
            new = [each for each in wanted if each.queue not in covered]
            pulls = await inbox.pull(new, wait)
            if beside:
                self._open |= {pull.queue: pull for pull in pulls}
            pulls += old
            end = loop.time() + wait + PATIENCE
            self._hand_out(wanted, taken)
            while _is_awaited(pulls, taken, beside):
                event.clear()
                async with asyncio.timeout_at(loop.time() + MOMENT if taken else end):
                    await event.wait()
                self._wire.check()
                self._hand_out(wanted, taken)
        except TimeoutError:
            if not taken:
                raise self._wire.lose(f"a pull of {wait} s does not end") from None
        finally:
            self._events.discard(event)
            inbox.taken = None
        return pulls

    def _waiting(self, queue: str) -> Pull | None:
        pull = self._open.get(queue)
        now = asyncio.get_running_loop().time()
        return None if pull is None or pull.ended or now > pull.end else pull

    async def _free(self) -> Inbox:
        now = asyncio.get_running_loop().time()
        for inbox in self._inboxes:
            if inbox.taken is None and inbox.is_idle(now):
                return inbox
        made = Inbox(self._wire, self._lease_seconds, self._changed, self._came_late)
        await made.open()
        self._inboxes.append(made)
        return made

    def _changed(self) -> None:
        for event in self._events:
            event.set()

    # -- what comes late

    def _came_late(self, taken: Leased) -> None:
        self._late[taken.token] = taken
        asyncio.get_running_loop().call_later(self._hold, self._send_back, taken)

    def _hand_out(self, wanted: Sequence[PullRequest], taken: list[Leased]) -> bool:
        """Whether anything that came late is wanted, which is in `taken` then."""
        if not self._late:
            return False
        count = len(taken)
        for each in wanted:
            mine = [token for token, late in self._late.items() if late.queue == each.queue]
            taken += map(self._late.pop, mine[: each.most])
        return len(taken) > count

    def _keep(self, wanted: Sequence[PullRequest], taken: list[Leased]) -> None:
        """Keep for the next call what came late and is more than was wanted now."""
        for each in wanted:
            for late in [one for one in taken if one.queue == each.queue][each.most :]:
                taken.remove(late)
                self._came_late(late)

    def _send_back(self, taken: Leased) -> None:
        if self._wire.lost is None and taken.token in self._late:
            del self._late[taken.token]
            task = asyncio.ensure_future(self.give_back([taken]))
            self._tasks.add(task)  # a task that nobody knows may vanish
            task.add_done_callback(self._tasks.discard)

    async def interrupt(self) -> list[Leased]:
        """End all pulls; what came late is the caller's. Who waits returns with what came."""
        self._interrupted += 1
        now = asyncio.get_running_loop().time()
        open_ = [each for each in self._inboxes if not each.is_idle(now)]
        self._inboxes = [each for each in self._inboxes if each not in open_]
        for inbox in open_:
            await inbox.end()
        late, self._late = self._late, {}
        return list(late.values())

    async def close(self) -> None:
        """Give back what came late."""
        late, self._late = self._late, {}
        await self.give_back(list(late.values()))

    async def give_back(self, messages: Sequence[Leased]) -> None:
        """Nak messages that nobody has got."""
        for each in messages:
            await self._wire.tell(each.token.reply, NAK)


def _pull_subject(stream: str) -> str:
    return f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{CONSUMER}"


def _is_awaited(pulls: Sequence[Pull], taken: list[Leased], beside: bool) -> bool:
    """Whether to wait on: for what else a pull brings, else for the first thing of any.

    With `beside` they wait for several queues, and one that ends without anything ends the wait.
    """
    left = [pull for pull in pulls if not pull.ended]
    if taken:
        return any(pull.came for pull in left)
    return len(left) == len(pulls) if beside else bool(left)
