"""Acks that return as soon as the operating system has them.

Waiting for the reply takes longer than the rest of an ack, and the reply only lists the lost
leases. So the reply is read before the next command is sent. Nothing may be sent earlier: if the
process is killed with an unread reply, its connection is reset, and Redis drops the commands that
it has not read yet.

In a stream, acks that follow each other quickly are *silent*: `CLIENT REPLY SKIP` suppresses their
replies, so any number of them can be on their way safely. Each appends its outcome to a key, which
the client fetches every `REPORT_INTERVAL`, and before any other command. If an outcome is missing,
because a silent ack has failed, the acks are repeated with a reply.

A closed socket is replaced before each ack is written. The outcomes do not depend on the socket, so
they can still be fetched after Redis's idle `timeout` or a failover.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...remote.driver import Leased
from .commands import pack
from .errors import moved_to
from .pool import SocketPool, readability_check
from .scripts import SILENT_ACK, pack_tokens

REPORT_INTERVAL = 0.01
"""Seconds for which acks may be silent after the last command that had a reply."""
_SKIP_REPLY = b"*3\r\n$6\r\nCLIENT\r\n$5\r\nREPLY\r\n$4\r\nSKIP\r\n"
_ACKED = ord("1")


@dataclass(slots=True)
class AckTarget:
    """The script and keys for acking the messages of one queue."""

    script: Any
    keys: Sequence[str]
    outcomes: str | None = None
    """This client's key for the outcomes of silent acks, or `None` if they are not possible."""
    silent_command: bytes = b""
    """A silent ack without its last argument, once the server has accepted a trial."""


class AckConnection:
    """One client's pipelined acks, and the socket that is reserved for them. Thread-safe.

    All methods raise redis-py's exceptions.
    """

    def __init__(self, pool: SocketPool, exceptions: Any) -> None:
        """Store the pool. `exceptions` is redis-py's module of that name."""
        self._pool = pool
        self._exceptions = exceptions
        self._connection: Any = None
        self._lock = threading.RLock()
        self._busy = False
        """Whether the connection is in use. Only a signal handler can find this true."""
        self._loaded_scripts: set[str] = set()
        """The SHAs of the scripts that were loaded into the server."""
        self._lost: list[Leased] = []
        self.pending: list[Leased] = []
        """The acks that were sent, and whose outcome has not been read yet."""
        self._target = AckTarget(None, ())
        self._reply_is_due = False
        self._requested_at = 0.0
        self._silent_until = 0.0
        self._may_be_readable: Callable[[], object] = partial(bool, True)

    def write(self, target: AckTarget, lease: Leased) -> bool:
        """Send an ack without waiting for its reply. Returns `False` if the connection is busy."""
        with self._lock:
            if self._busy:
                return False
            try:
                self._busy = True
                is_recent = time.monotonic() < self._silent_until
                if self._reply_is_due or target is not self._target or self._connection is None:
                    self._read_outcomes()
                    self._target = target
                    is_recent = is_recent and self._pool.is_current(self._connection)
                if not is_recent or self._may_be_readable():
                    self._check_connection()
                if self.pending or (is_recent and self._allows_silence()):
                    self._write_silently(lease)
                    if not is_recent:
                        self._request("GETDEL", target.outcomes)
                else:
                    self._write_with_reply(lease)
            finally:
                self._busy = False
            return True

    def finish(self) -> None:
        """Wait until Redis has executed all acks, and read their outcomes."""
        with self._lock:
            if self._busy:
                return
            try:
                self._busy = True
                self._read_outcomes()
            finally:
                self._busy = False

    def take_lost(self) -> list[Leased]:
        """Return and clear the leases that were acked after they had expired."""
        lost, self._lost = self._lost, []
        return lost

    def _check_connection(self) -> None:
        previous, self._connection = self._connection, None
        if previous is None:
            self._connection = self._pool.get_connection()
        else:
            self._connection = self._pool.checked(previous, self._requested_at)
        self._may_be_readable = readability_check(self._connection)

    def _request(self, *command: Any) -> None:
        """Send a command whose reply has the outcomes of the pending acks."""
        self._connection.send_packed_command(pack([command]), False)
        self._reply_is_due = True
        self._requested_at = time.monotonic()
        self._silent_until = self._requested_at + REPORT_INTERVAL

    def _write_with_reply(self, lease: Leased) -> None:
        script, keys = self._target.script, self._target.keys
        if script.sha not in self._loaded_scripts:
            self._execute("SCRIPT", "LOAD", script.script)
            self._loaded_scripts.add(script.sha)
        self._request("EVALSHA", script.sha, len(keys), *keys, pack_tokens([lease]))
        self.pending.append(lease)

    def _write_silently(self, lease: Leased) -> None:
        entry, owner, count = lease.token
        token = b"%b %d %b" % (entry, count, owner.encode())
        self.pending.append(lease)
        command = b"%b$%d\r\n%b\r\n" % (self._target.silent_command, len(token), token)
        self._connection.send_packed_command((command,), False)

    def _allows_silence(self) -> bool:
        """Return whether the target allows silent acks. The first call tries their commands."""
        target = self._target
        if target.outcomes and not target.silent_command:
            # EVAL, because an EVALSHA would fail unnoticed if the script cache were flushed.
            command = "EVAL", SILENT_ACK, 2, target.keys[0], target.outcomes
            try:
                self._execute("CLIENT", "REPLY", "ON")
                self._execute(*command, "0-0 0 nobody")
                self._execute("GETDEL", target.outcomes)
            except self._exceptions.ResponseError as error:
                if not moved_to(error):  # an ACL or a proxy rejects one of the commands
                    target.outcomes = None
            else:
                packed = b"".join(self._connection.pack_command(*command, ""))
                target.silent_command = _SKIP_REPLY + packed.removesuffix(b"$0\r\n\r\n")
        return bool(target.silent_command)

    def _execute(self, *command: Any) -> None:
        self._connection.send_command(*command)
        self._connection.read_response()

    def _read_outcomes(self) -> None:
        # After an error the outcomes are unknown, and the messages may be redelivered.
        leases, self.pending = self.pending, []
        try:
            if leases:
                self._lost += self._find_lost(leases, self._read_reply())
        except self._exceptions.ResponseError as error:
            if moved_to(error):  # the call is repeated on the new master
                self._pool.discard(self._connection)
                self.pending, self._connection = leases, None
            raise
        finally:
            self._reply_is_due = False

    def _read_reply(self) -> Any:
        if not self._reply_is_due:
            self._check_connection()
            if not self._target.silent_command:
                return None
            self._request("GETDEL", self._target.outcomes)
        try:
            return self._connection.read_response()
        except self._exceptions.NoScriptError:  # the server's script cache was flushed
            self._loaded_scripts.clear()
            return None

    def _find_lost(self, leases: list[Leased], reply: Any) -> list[Leased]:
        """Return the lost leases in a reply. Repeat the acks if it does not cover all of them."""
        if isinstance(reply, list):
            return [leases[index] for index in reply]
        outcomes = reply or b""
        lost = [each for each, got in zip(leases, outcomes, strict=False) if got != _ACKED]
        if len(outcomes) != len(leases):
            indexes = self._target.script(keys=self._target.keys, args=[pack_tokens(leases)])
            lost += [leases[index] for index in indexes if index >= len(outcomes)]
        return lost
