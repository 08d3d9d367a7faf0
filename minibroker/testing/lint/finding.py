"""What a rule looks at, and what it finds."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from ...model.queues import BaseQueue
from ...model.vhost import VHost
from ..seen import DeadMessage, PublishedMessage
from ..watching import Recorder


@dataclass(slots=True)
class Finding:
    """One thing that is wrong."""

    code: str
    """The rule that found it: `unread-queue`."""
    subject: str
    """The queue, exchange or connection that it is about, or the reply code of an error."""
    text: str
    """What is wrong, in a sentence with names and numbers."""

    def __str__(self) -> str:
        return f"{self.code}: {self.text}"


@dataclass(slots=True)
class Case:
    """One virtual host at the end of a test, and what happened in it."""

    vhost: VHost
    publications: list[PublishedMessage]
    deaths: list[DeadMessage]
    recorder: Recorder
    plugins: Collection[str] = ()
    """Those that the RabbitMQ has for which the test stands."""

    @classmethod
    def of(cls, vhost: VHost, recorder: Recorder, plugins: Collection[str] = ()) -> Case:
        """The case of a virtual host."""
        return cls(
            vhost,
            recorder.publications(vhost.name),
            recorder.dead_letters(vhost.name),
            recorder,
            plugins,
        )

    def was_read(self, queue: BaseQueue) -> bool:
        """Whether anybody consumed or got from a queue, or is ready to, or the test looked."""
        place = self.vhost.name, queue.name
        recorder = self.recorder
        return bool(queue.consumers.all) or place in recorder.read or place in recorder.looked_at

    def steps(self, published: PublishedMessage, what: str) -> int:
        """How often this happened to a message that was published."""
        trail = self.recorder.known(published.message)
        return 0 if trail is None else trail.count(what)


Check = Callable[[Case], Iterable[tuple[str, str]]]
"""The subject and the sentence of each finding."""


@dataclass(slots=True)
class Rule:
    """One kind of mistake."""

    code: str
    about: str
    """What it finds, and why that is a mistake."""
    remedy: str
    """What to do, as a sentence goes on that begins with the mistake."""
    check: Check
    optional: bool = False
    """Whether it runs only where it is asked for, as many tests do so on purpose."""


def is_passing(queue: BaseQueue) -> bool:
    """Whether a queue is made to go away by itself: what is lost with it was never to be kept."""
    declaration = queue.declaration
    return declaration.auto_delete or declaration.exclusive or queue.settings.expires is not None
