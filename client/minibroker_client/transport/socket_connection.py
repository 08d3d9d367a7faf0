"""A connection of a protocol on a socket, for threads: the shell that blocks.

What is published, acked or asked for has been given to the system when the call returns, however
the process goes on. Only in confirm mode with a `confirm_window`, and behind an outbox on disk,
publishes may go a moment later, together.

Any number of threads may use it, and signal handlers: `guard` is around the bytes of both ways and
what the protocol makes of them, `ReadingTurns` around waiting for them.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from minibroker.common.real_time import monotonic

from .. import exceptions
from ..protocol.core import ProtocolConnection
from ..protocol.deliveries import SocketDelivery
from ..protocol.shell import PendingAnswer
from .background import background
from .base import Address, Listener
from .dialling import dial, shown
from .nonblocking import AGAIN, Wire

BATCH = 64 << 10
"""Bytes that are sent without waiting for more."""
QUIET = 0.001
"""Seconds without sending after which something is sent at once."""
PATIENCE = 5.0
"""Seconds that the broker has to answer `connection.close`."""
SILENT = 2
"""Intervals of heartbeats without a byte after which the broker is taken for gone."""
UNREAD = 0.05
"""Seconds after which one looks for confirms that nobody waits for."""
FOREVER = float("inf")


class ReadingTurns:
    """One thread at a time has its turn; the others wait until it has read something, or leaves.

    A signal handler has the turn of the thread that it interrupts.
    """

    __slots__ = ("_lock", "_others", "ended")

    def __init__(self) -> None:
        self.ended = 0
        """How many turns have ended. Look here before you look for what you wait for."""
        self._lock = threading.RLock()
        self._others: deque[threading.Lock] = deque()

    def take(self) -> bool:
        """Whether it is the turn of this thread, which then has to `end` it."""
        return self._lock.acquire(blocking=False)

    def end(self) -> None:
        """Let the others see what was read, and one of them take its turn."""
        self.ended += 1
        self._lock.release()
        others = self._others
        while others:
            try:
                others.popleft().release()
            except IndexError:  # another thread has
                return

    def wait(self, seen: int, seconds: float) -> None:
        """Wait until a turn ends after those that were `seen`, at most so many seconds."""
        woken = threading.Lock()
        woken.acquire()
        self._others.append(woken)
        if self.take():  # nobody has it who could wake this one
            self.end()
        elif self.ended == seen:
            woken.acquire(timeout=max(0.0, seconds))


class Sender:
    """Sends what a protocol has put into its output. Under the guard of the connection.

    A signal handler runs within the thread that it interrupts; it may send on the same connection,
    and it may raise. Python runs one after a call or a jump back, not between two lines without
    either. So what is found and what is then done about it stand here without a call between them,
    and what the system took is written down by the very call that gave it: at each moment every
    byte is either counted as sent or still to be sent, and whoever comes next can go on.
    """

    __slots__ = ("_behind", "_output", "_piece", "_write")

    def __init__(
        self, output: ProtocolConnection, write: Callable[[bytes | memoryview], int]
    ) -> None:
        """`write` is that of a `Wire`."""
        self._output = output
        self._write = write
        self._piece: list[Any] | None = None
        """What is being sent; behind it how many bytes of it are, once that is known."""
        self._behind: list[bytes | memoryview] = []
        """What was taken out of the output and comes next."""

    @property
    def idle(self) -> bool:
        """Whether nothing is to be sent."""
        return self._piece is None and not self._behind and not self._output.size

    def push(self) -> bool:
        """Send what goes without waiting; whether that is all. Raises OSError."""
        output = self._output
        while self._piece is not None or self._behind or output.size:
            piece = self._piece or self._next()
            if piece is None:
                continue
            data = piece[0]
            call, size = map(self._write, (data,)), len(data)
            try:
                if self._piece is piece and piece[-1] is data:
                    piece.extend(call)
            except AGAIN:
                return False
            rest = [memoryview(data)[piece[-1] :]] if piece[-1] != size else None
            if self._piece is piece:
                self._piece = rest
        return True

    def _next(self) -> list[Any] | None:
        """Make the next bytes the piece that is sent; None if a signal handler came between."""
        output = self._output
        if self._piece is None and self._behind:
            self._piece, self._behind = self._behind[:1], self._behind[1:]
            return self._piece
        if output.batch:
            output.settle()
        out, size = output.out, output.size
        pieces = out if len(out) == 1 else output.joined(out, size)
        unchanged = output.out is out and output.size == size and not output.batch
        if size and unchanged and self._piece is None:
            output.out, output.size = [], 0
            self._piece, self._behind = pieces[:1], pieces[1:]
        return self._piece

    def forget(self) -> None:
        """Nothing of it is to be sent any more."""
        self._piece, self._behind = None, []
        self._output.forget()


class SocketConnection:
    """See `transport.base.Connection`."""

    def __init__(
        self, address: Address, protocol: type[ProtocolConnection], default_port: int, tls: bool
    ) -> None:
        """Connect, log in, and open the virtual host.

        `OSError` when that is not possible, `TimeoutError` among them; the broker's refusals by
        reply code: `AccessRefused` for a login, `NotAllowed` for a virtual host. All name the URL.
        """
        self.guard = threading.RLock()
        self._turns = ReadingTurns()
        self._telling = threading.RLock()
        """Held while somebody is told of an event, so that who waits for an answer comes after."""
        self._where = shown(address)
        self._sent = self._heard = monotonic()
        self._went = 0.0
        """When a batch was sent last."""
        self._wrote = False
        """Whether something was sent since the background looked last."""
        self._failure: Exception | None = None
        """Why it was given up from here."""
        self._reading = False
        kept = address.options.get("buffer")
        self._kept = bool(kept)
        """Whether publishes are sent again until their confirms are read."""
        on_disk = isinstance(kept, Mapping) and bool(kept.get("directory"))
        self._batches = on_disk or bool(address.options.get("confirm_window"))
        """Whether what is to be confirmed may go a moment later."""
        self.protocol = protocol(address, self)
        self._wire = Wire(dial(address, default_port, tls))
        self._sending = Sender(self.protocol, self._wire.write)
        self._inbox = self.protocol.inbox
        self._urgent = self.protocol.urgent
        self._popleft = self.protocol.inbox.popleft
        self._handed_out = self.protocol.handed_out
        try:
            self._open(address.connect_timeout)
        except BaseException:
            self._end(None)
            raise
        background.add(self)

    def _open(self, timeout: float | None) -> None:
        try:
            self.perform(self.protocol.opened, timeout)
        except TimeoutError:
            raise TimeoutError(f"{self._where} did not answer within {timeout:g} seconds") from None
        except exceptions.AMQPError as error:
            error.reply_text = f"{error.reply_text} ({self._where})"
            raise

    # -- what the client calls

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        return self.protocol.closed or self._failure is not None

    @property
    def heartbeat(self) -> float:
        """Seconds, as agreed upon; 0 for none."""
        return self.protocol.heartbeat

    @property
    def server_properties(self) -> dict[str, Any]:
        """What the broker said of itself."""
        return self.protocol.server_properties

    def channel(self, listener: Listener) -> Any:
        """channel.open."""
        return self.protocol.channel(listener)

    def drain(self, timeout: float | None = None) -> None:
        """Deal with the next delivery or event; see `Connection`.

        It returns, too, when another thread or a signal handler has cancelled a consumer.
        """
        if self._urgent:
            self._tell()
            return
        try:
            item = self._popleft()
        except IndexError:
            found = self._next(timeout)
            if found is None:
                return
            item = found
        if isinstance(item, SocketDelivery):
            self._handed_out(len(item.body))
            item.consumer.callback(item)  # type: ignore[union-attr]  # consume() gave it one
        else:
            item()

    def _next(self, timeout: float | None) -> SocketDelivery | Callable[[], None] | None:
        """What comes next; None when that was for `_tell`, or a consumer was cancelled."""
        end = FOREVER if timeout is None else monotonic() + timeout
        cancelled = self.protocol.cancelled
        while True:
            seen = self._turns.ended
            self.protocol.ensure_open()
            if not (self._inbox or self._urgent):
                self._wait(end, seen)
            if self._urgent:
                self._tell()
                return None
            with suppress(IndexError):
                return self._popleft()
            if self.protocol.cancelled != cancelled:
                return None
            if monotonic() >= end and not self.protocol.closed:
                raise TimeoutError(f"nothing arrived within {timeout} seconds")

    def _tell(self) -> None:
        """Deal with the events that do not wait for deliveries."""
        with self._telling:
            while self._urgent:
                self._urgent.popleft()()

    def heartbeat_check(self) -> None:
        """Nothing to do: heartbeats need no help. Raises what ended the connection."""
        self.look()
        if self.closed:
            self._lost(None)
            self.protocol.ensure_open()

    def close(self) -> None:
        """connection.close; what was published before is sent first.

        A warning says what may not have arrived, if the broker is gone. Whoever waits in another
        thread gets `RecoverableConnectionError`.
        """
        if not self.closed:
            try:
                self.perform(self.protocol.close(), PATIENCE)
            except _Interrupted:  # nobody can understand an answer now, but the end is one
                if self._wire.finish(PATIENCE):
                    self.protocol.end(None, arrived=True)
            except (OSError, exceptions.AMQPError):
                pass  # it is gone, which is what was wanted
        self._end(None)

    def abort(self) -> None:
        """End it at once, from any thread: what is not sent yet is lost.

        Whoever waits for it gets `ConnectionLost`.
        """
        self._failure = self._failure or exceptions.ConnectionLost(
            f"the connection to {self._where} was given up"
        )
        self._wire.interrupt()

    # -- what the protocol calls

    def perform(self, pending: PendingAnswer, timeout: float | None = None) -> Any:
        """Wait for an answer."""
        end = FOREVER if timeout is None else monotonic() + timeout
        self.written(end)
        while True:
            seen = self._turns.ended
            if pending.done:
                break
            self.protocol.ensure_open()  # or nothing comes any more
            late = monotonic() >= end
            self._wait(end, seen)
            if late:
                error = TimeoutError(f"{pending.method}: no answer within {timeout} seconds")
                with self.guard:  # or another thread answers it meanwhile
                    pending.fail(error)
                if pending.error is error:
                    raise error
        self._tell()
        return pending.result()

    def look(self) -> None:
        """Read what has come, without waiting."""
        if self._batches and self.protocol.size:
            return  # that was done before the batch was begun
        seen = self._turns.ended
        if self.protocol.closed or not self._wire.peek():
            return
        if self._turns.take():
            try:
                self._read()
            finally:
                self._turns.end()
        else:  # who waits for it is awake
            self._turns.wait(seen, 1)

    def push(self, confirmed: bool = False) -> bool:
        """There is something to send: see `Shell`."""
        if confirmed and (self._batches or self._kept) and self._may_wait():
            return True
        self._wrote = True
        try:
            return self._sending.push()
        except OSError:  # `written` says why
            return False

    def _may_wait(self) -> bool:
        """Whether what is to be confirmed goes with what follows. The background reads confirms."""
        if not background.awake:
            background.wake()
        if not self._batches:
            return False
        now = monotonic()
        if now - self._went <= QUIET and self.protocol.size < BATCH:
            return True
        self._went = now
        return False

    def written(self, end: float = FOREVER) -> None:
        """The system has everything when this returns, or it is `end`: see `Shell`."""
        while True:
            try:
                with self.guard:
                    self._wrote = True
                    if self._sending.push():
                        return
            except OSError as error:
                self._lost(error)
            self.protocol.ensure_open()
            if self._turns.take():
                try:  # a broker that does not read may want to be read
                    if self._wire.wait(end - monotonic(), writing=True):
                        self._read()
                finally:
                    self._turns.end()
            else:
                self._wire.wait(end - monotonic(), writing=True)
            self.protocol.ensure_open()  # or what was to be sent is forgotten, not sent
            if monotonic() >= end:
                return

    # -- reading

    def _wait(self, end: float, seen: int) -> None:
        """Wait until something was read, by this thread or another, or it is time.

        `seen` is how many turns had ended before one looked for what is waited for.
        `RuntimeError` in a signal handler that has interrupted the reading itself.
        """
        with self.guard:
            if self._reading:
                raise _Interrupted(
                    "a signal handler cannot wait for an answer while the connection that it has "
                    "interrupted is reading; what it sent is on its way. Set a flag there, and do "
                    "this afterwards"
                )
        if self.protocol.size:
            self.written(end)
        left = end - monotonic()
        if not self._turns.take():
            self._turns.wait(seen, min(left, 1.0))
            return
        try:
            if self._wire.wait(None if end == FOREVER else left):
                self._read()
        finally:
            self._turns.end()

    def _read(self) -> None:
        """Read what is there. Only with the turn."""
        came: list[bytes] = []
        placed: list[int] = []
        with self.guard:
            if self._reading or self.protocol.closed:
                return
            self._reading = True
            try:
                place = self.protocol.place()
                if place is None:
                    self._wire.read(came)
                else:
                    self._wire.fill(place, placed)
                if came:
                    self._came(came[0])
                elif placed:
                    self._placed(placed[0])
            except OSError as error:
                self._lost(error)
            except BaseException:  # of a signal handler
                if came or placed:  # and nobody can say how much of it was understood
                    self._lost(InterruptedError("a signal interrupted it while it was read"))
                raise
            finally:
                self._reading = False

    def _came(self, data: bytes) -> None:
        if not data:
            self._lost(None)
            return
        self._heard = monotonic()
        protocol = self.protocol
        protocol.receive(data)
        if protocol.closed:
            self._end(None)
            return
        protocol.in_doubt = 0
        if protocol.size and not self._sending.push():
            background.wake()

    def _placed(self, size: int) -> None:
        """So many bytes of a large body came where they belong."""
        if not size:
            self._lost(None)
            return
        self._heard = monotonic()
        self.protocol.placed(size)
        self.protocol.in_doubt = 0

    # -- what `Background` does

    def attend(self, now: float) -> bool:
        """See `AttendedConnection`."""
        busy = not self._sending.idle
        if not self.guard.acquire(blocking=False):
            return busy
        try:
            if self._wrote:
                self._wrote, self._sent = False, now
            elif self._beats_at() <= now:
                self.protocol.beat()
                self._sent = now
            if not self._sending.idle:
                self._sending.push()
        except (OSError, ValueError):  # the thread that uses it finds that out by itself
            pass
        finally:
            self.guard.release()
        if self._unread():
            busy |= self._read_for_nobody()
        if self._silent_at() <= now:
            self._look_for_life(now)
        return busy

    def _unread(self) -> bool:
        """Whether there are confirms to come that nobody may wait for."""
        return (self._kept or self._batches) and any(
            channel.unconfirmed for channel in list(self.protocol.channels.values())
        )

    def _read_for_nobody(self) -> bool:
        """Read what is there unless somebody waits for it; whether there was something."""
        if not self._turns.take():
            return False
        try:
            with self.guard:
                there = not self.protocol.closed and self._wire.peek()
            if there:
                self._read()
            return there
        finally:
            self._turns.end()

    def _look_for_life(self, now: float) -> None:
        with self.guard:
            if self.protocol.closed or self._wire.peek():  # nobody reads it just now
                self._heard = now
                return
        self._failure = exceptions.ConnectionLost(
            f"the connection to {self._where} was lost: nothing came for "
            f"{self.protocol.heartbeat * SILENT:g} seconds, heartbeats were missed"
        )
        self._wire.interrupt()

    def _beats_at(self) -> float:
        beat = self.protocol.heartbeat
        # Looked at twice as often as it has to be sent: when within that time was not written down.
        return self._sent + beat / 4 if beat else FOREVER

    def _silent_at(self) -> float:
        beat = self.protocol.heartbeat
        return self._heard + beat * SILENT if beat and self._failure is None else FOREVER

    def due(self) -> float:
        """See `AttendedConnection`."""
        unread = monotonic() + UNREAD if self._unread() else FOREVER
        return min(self._beats_at(), self._silent_at(), unread)

    def leave(self) -> None:
        """See `AttendedConnection`."""
        end = monotonic() + PATIENCE
        while not self._sending.idle and monotonic() < end:
            if self.guard.acquire(timeout=PATIENCE):
                try:
                    if self._sending.push():
                        return
                finally:
                    self.guard.release()
            self._wire.wait(end - monotonic(), writing=True)

    def forked(self) -> None:
        """See `AttendedConnection`."""
        self.guard = self.protocol.guard = threading.RLock()
        self._turns, self._telling = ReadingTurns(), threading.RLock()
        self._reading = False
        self._wire.abandon()
        self._sending.forget()
        self.protocol.end(
            exceptions.ConnectionLost(
                f"the connection to {self._where} is that of the parent process: "
                "a forked child makes its own"
            ),
            arrived=True,  # or the parent's doubt
        )

    # -- the end

    def _lost(self, error: OSError | None) -> None:
        reason = self._failure or exceptions.ConnectionLost(
            f"the connection to {self._where} was lost: "
            + (str(error) if error is not None else "the broker closed it")
        )
        if error is not None:
            reason.__cause__ = error
        self._end(reason)

    def _end(self, error: Exception | None) -> None:
        background.remove(self)
        with self.guard:
            if not self._sending.idle and error is None:
                with suppress(OSError):
                    self._sending.push()  # such as connection.close-ok
            self._wire.close()
            self._sending.forget()
            self.protocol.end(error)


class _Interrupted(RuntimeError):
    """Nothing can be waited for: see `_wait`."""
