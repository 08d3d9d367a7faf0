"""Whether publishers have to wait, and why.

Source: RabbitMQ documentation, "Memory and Disk Alarms", "Blocked Connection Notifications".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ..errors import PublisherBlocked, PublisherRefused

if TYPE_CHECKING:
    from threading import Condition

MEMORY = "memory"
DISK = "disk"
BEHIND = "log"
"""The log writes more slowly than publishers publish: they wait, and no connection is told."""
ANNOUNCED = (MEMORY, DISK)
QUIET = 2500
"""Milliseconds after "you may go on" in which nobody is told to wait again: RabbitMQ looks at its
memory as often (`vm_memory_monitor`), and near a limit that would change with every message."""
FOR_EVER = 4_000_000
"""Seconds above which a timeout is none: on Windows a lock cannot wait much longer."""


class Gate:
    """The one gate of a broker, which every publish passes. Not thread-safe.

    `on` says that nothing may be published. `holds` says that this will pass, so that publishers
    wait; otherwise they are refused at once.
    """

    def __init__(
        self,
        changed: Callable[[str | None], None] = lambda _: None,
        failed: Callable[[str, Exception], None] = lambda _what, _error: None,
        waiting: Condition | None = None,
        timeout: float | None = None,
        make_room: Callable[[], None] = lambda: None,
    ) -> None:
        """`changed` is called when what connections are told changes, with the words for it or
        None, `failed` with what a callback of `when_open` raised.

        Threads wait up to `timeout` seconds (None: for ever) where they do not say themselves;
        without `waiting` none does. `make_room` is called before one waits: it may be the one who
        can open the gate.
        """
        self.on = self.holds = False
        self._lasting: set[str] = set()
        """The reasons that do not pass by themselves."""
        self._reasons: dict[str, Callable[[], str]] = {}
        self._callbacks: dict[Callable[[], None], None] = {}
        self._changed = changed
        self._failed = failed
        self._waiting = waiting
        self._timeout = timeout
        self._make_room = make_room

    def shut(self, reason: str, detail: Callable[[], str], *, lasting: bool = False) -> None:
        """There is one reason more to wait; `detail` tells more of it to those who ask.

        A `lasting` one does not pass by itself: nobody waits.
        """
        before = self.words
        self._reasons[reason] = detail
        (self._lasting.add if lasting else self._lasting.discard)(reason)
        self.on, self.holds = True, not self._lasting
        if self.words != before:
            self._changed(self.words)
        if lasting:
            self._release()

    def open(self, reason: str) -> None:
        """One reason less. One that there is not is ignored."""
        if self._reasons.pop(reason, None) is None:
            return
        self._lasting.discard(reason)
        self.on = bool(self._reasons)
        self.holds = self.on and not self._lasting
        if reason in ANNOUNCED:
            self._changed(self.words)
        if not self.on:
            self._release()

    def _release(self) -> None:
        self.interrupt()
        callbacks, self._callbacks = self._callbacks, {}
        for each in callbacks:
            try:
                each()
            except Exception as error:  # noqa: BLE001 -- it is told
                self._failed("telling a publisher to go on", error)

    def wait(self, timeout: float | None, ended: Callable[[], bool]) -> None:
        """Return when publishing may go on, or `ended` says that it is no use any more.

        Raises PublisherBlocked after `timeout` seconds, PublisherRefused where waiting is no use.
        """
        if self._waiting is None:
            return
        self._make_room()
        seconds = self._timeout if timeout is None else timeout
        if seconds is not None and seconds > FOR_EVER:
            seconds = None
        if not self._waiting.wait_for(lambda: not self.holds or ended(), seconds):
            raise PublisherBlocked(
                f"{self.detail}, and that did not change within {seconds} seconds"
            )
        if self.on and not self.holds and not ended():
            raise PublisherRefused(self.detail)

    def interrupt(self) -> None:
        """Let those who wait ask again whether that is any use."""
        if self._waiting is not None:
            self._waiting.notify_all()

    def when_open(self, callback: Callable[[], None]) -> None:
        """Call back once when there is nothing to wait for, for those who cannot in a thread."""
        self._callbacks[callback] = None

    def forget(self, callback: Callable[[], None]) -> None:
        """Do not call back any more."""
        self._callbacks.pop(callback, None)

    @property
    def words(self) -> str | None:
        """What connections are told, as RabbitMQ says it; None when there is nothing to tell."""
        short = [reason for reason in ANNOUNCED if reason in self._reasons]
        return f"low on {' & '.join(short)}" if short else None

    @property
    def detail(self) -> str:
        """Everything there is to say about why publishers wait."""
        said = "; ".join(detail() for detail in self._reasons.values())
        return f"{self.words}: {said}" if self.words else said

    def _check(self) -> None:
        assert self.on == bool(self._reasons), "the gate is wrong"
        assert self.holds == (self.on and not self._lasting), "it holds the wrong ones"
        assert self._lasting <= self._reasons.keys(), "a reason that is none lasts"
