"""What the virtual hosts of one broker share: its lock, its clock, its limits, its log."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Self, TypeAlias

from ..errors import BrokerElsewhere
from .commits import Commits
from .counts import SIZES, Churn
from .gate import Gate
from .limits import Limits
from .parameters import Parameters
from .profile import Profile, get_profile
from .timers import Timers
from .users import Users

if TYPE_CHECKING:
    from threading import RLock

    from ..storage.journal.journal import Journal
    from .alarm import Alarm
    from .queues import Watcher
    from .vhost import VHost

Guard: TypeAlias = "RLock | NoGuard"
"""The broker's lock: reentrant, and taken by every call that a client can make."""


class NoGuard:
    """No lock, for a model that one thread alone uses."""

    def acquire(self, blocking: bool = True) -> bool:
        """Nothing to wait for."""
        return True

    def release(self) -> None:
        """Nothing to give back."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class ParentsGuard(NoGuard):
    """The lock of a broker that was inherited over a fork: nobody gets it.

    So every call that a client can make raises BrokerElsewhere with the given text.
    """

    def __init__(self, text: str) -> None:
        self.text = text

    def acquire(self, blocking: bool = True) -> bool:
        """Raise."""
        raise BrokerElsewhere(self.text)

    def __enter__(self) -> Self:
        raise BrokerElsewhere(self.text)


@dataclass(slots=True, eq=False)
class PublishBatch:
    """A context around messages that are published together: a stream keeps them as one chunk.

    It nests.
    """

    _count: int = 0
    _depth: int = 0

    @property
    def turn(self) -> int:
        """The number of the current batch; 0 outside of any, where each message is by itself."""
        return self._count if self._depth else 0

    def __enter__(self) -> None:
        if not self._depth:
            self._count += 1
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1


@dataclass(slots=True, eq=False)
class Host:
    """Time, lock and names for virtual hosts.

    `now` gives milliseconds since the epoch, `unique` a name that nobody can guess.
    """

    now: Callable[[], int]
    unique: Callable[[], str]
    guard: Guard = field(default_factory=NoGuard)
    profile: Profile = field(default_factory=get_profile)
    timers: Timers = field(default_factory=Timers)
    alarm: Alarm | None = None
    """The memory alarm, where there is a limit."""
    gate: Gate = field(default_factory=Gate)
    """Where publishers wait."""
    journal: Journal | None = None
    """Who keeps what has to outlive the process; None: nobody."""
    watcher: Watcher | None = None
    """Who wants to know what becomes of every message; None: nobody."""
    wall: Callable[[], int] | None = None
    """What the wall clock says, in milliseconds since the epoch, where that is another time than
    `now`, by which everything falls due."""
    most: int = sys.maxsize
    """Entries that a queue looks at in one go; the rest is due at once, as a timer."""
    publish_batch: PublishBatch = field(default_factory=PublishBatch)
    """Around what is published in one turn, or one transaction."""
    users: Users = field(default_factory=Users)
    limits: Limits = field(default_factory=Limits)
    """How many there may be in all virtual hosts together."""
    parameters: Parameters = field(default_factory=dict)
    """What administrators have set by a name: see `Administration.set_parameter`."""
    vhosts: dict[str, VHost] = field(default_factory=dict)
    """The virtual hosts of the broker."""
    numbers: Iterator[int] = field(default_factory=lambda: count(1))
    """Those of connections."""
    commits: Commits = field(init=False)
    """The transactions that are being carried out."""
    churn: Churn = field(default_factory=Churn)
    """How much came and went."""
    deaths: Counter[tuple[str, str, str | None]] = field(default_factory=Counter)
    """Messages that queues gave up: the kind of the queue, the reason, and the strategy of
    dead-lettering, None without a dead-letter exchange."""
    sizes: list[int] = field(default_factory=lambda: [0] * (len(SIZES) + 2))
    """Of the bodies that came over sockets: see `count_size`."""
    wait_for_guard: Callable[[Guard], object] = lambda guard: guard.acquire()
    """How a publish, a get or an ack takes the lock when another thread has it."""
    failed: Callable[[str, BaseException], None] = lambda _what, _error: None
    """Told what failed that serves everybody, and why: it goes on."""
    elsewhere: bool = False
    """Whether the broker is in the process that this one was forked from: closing does nothing."""

    def __post_init__(self) -> None:
        self.commits = Commits(self.timers, self.now)

    def leave_to_parent(self, guard: ParentsGuard) -> None:
        """In a forked child: nothing here works any more, and every call says so.

        What lies in outboxes is delivered by the parent.
        """
        self.elsewhere = True
        self.guard = guard
        for vhost in self.vhosts.values():
            vhost.guard = guard
            for connection in vhost.connections:
                connection.leave_to_parent(guard)
