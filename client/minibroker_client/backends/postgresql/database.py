"""One connection to PostgreSQL, on which each statement is a transaction of its own.

Statements use `psycopg.pq`, psycopg's libpq interface, because a cursor cannot time out when the
server stops responding. Behind a pooler, each statement may run in a different session, which the
application also uses, so nothing is then prepared or set for the session.
"""

from __future__ import annotations

import json
import os
import secrets
import select
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any

from minibroker.common.forks import on_fork, release_in_child

from ...remote.driver import MIB, DriverError
from ...transport.base import Address
from ..core.shared import import_optional
from .parameters import libpq_parameters

Parameter = str | int | bytes | None
Row = list[Any]

REPLY_TIMEOUT = 12.0
"""Seconds of silence after which the server counts as dead."""
SLOWEST_WRITE_RATE = 4 * MIB
"""Bytes per second. The time that a server needs to store large bodies extends the timeout."""
WAIT_INTERVAL = 0.25
"""Seconds after which a waiting thread checks whether the connection has been closed."""
CANCEL_TIMEOUT = 2.0
"""Seconds of silence after which closing no longer waits for its cancel request."""
SESSION = """SELECT pg_backend_pid(), current_setting('transaction_read_only')::boolean,
    current_setting('transaction_isolation')"""
READ_ONLY = "25006"
CONFLICTS = frozenset({"40001", "40P01"})
"""The SQLSTATEs of a serialization failure and a deadlock, which roll the statement back."""
MAX_CONFLICTS = 100
LOCK_NOT_AVAILABLE = "55P03"
SHORT_LOCK_WAIT = "set_config('lock_timeout', '20ms', true)"
"""An expression that keeps an application's transaction from blocking this connection."""
DURABLE_COMMIT = (
    "CASE current_setting('synchronous_commit') "
    "WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END"
)
"""An expression that makes its own transaction durable, if the role or server would not."""


def _decode_integer(value: bytes) -> int:
    return int.from_bytes(value, signed=True)


_DECODERS: dict[int, Callable[[bytes], Any]] = {
    16: b"\1".__eq__, 20: _decode_integer, 21: _decode_integer, 23: _decode_integer,
    25: bytes.decode,
}  # fmt: skip
"""The decoders of boolean, bigint, smallint, integer and text, by type OID."""


class StatementError(DriverError):
    """The server has rejected a statement with the code `sqlstate`."""

    def __init__(self, text: str, sqlstate: str) -> None:
        super().__init__(text)
        self.sqlstate = sqlstate


def escape(text: str) -> str:
    """Convert text to printable ASCII. PostgreSQL rejects NUL, and a database need not be UTF-8."""
    return text.encode("unicode_escape").decode()


def unescape(text: str) -> str:
    """Reverse `escape`."""
    return text.encode("latin-1", "backslashreplace").decode("unicode_escape")


def array(values: Sequence[int | str]) -> str:
    """Format an array parameter. JSON quotes printable ASCII as PostgreSQL's arrays do."""
    return f"{{{json.dumps(values)[1:-1]}}}"


class Database:
    """A connection that runs one statement at a time. Thread-safe."""

    def __init__(self, address: Address) -> None:
        psycopg = import_optional("psycopg", "postgresql")
        self._pq, self._error = psycopg.pq, psycopg.Error
        self._capabilities, self._process = psycopg.capabilities, os.getpid()
        self._write_errors = address.write_errors
        self.lock = threading.RLock()
        """Held during a statement."""
        self._is_closed = False
        self._results: list[Any] = []
        """The results of the current statement."""
        self._sent = b""
        """The text of the latest statement, or its name if it is prepared."""
        self._never_cancelled: bytes | None = None
        try:
            self._connection = psycopg.connect(**libpq_parameters(address), autocommit=True)
        except psycopg.ProgrammingError as error:
            raise ValueError(f"postgresql:// {error}") from error
        except (psycopg.Error, UnicodeError) as error:
            raise DriverError(_describe(error)) from error
        self._pgconn = self._connection.pgconn
        self._socket: int = self._pgconn.socket
        on_fork(self._forked)
        self._preparable, self._prepared_name = "", b""
        try:
            [(pid, is_read_only, isolation)] = self.run(SESSION)
            self.is_read_only: bool = is_read_only
            self.is_direct: bool = pid == self._pgconn.backend_pid
            """Whether there is no pooler, which would announce a process ID of its own."""
            if self.is_direct and isolation != "read committed":
                # Serializable leases would make the application's commits fail.
                self.run_script("SET default_transaction_isolation = 'read committed'")
        except BaseException:
            self.close()
            raise

    def allow_preparing(self, statement: str) -> None:
        """Save the planning of one frequent statement, unless there is a pooler.

        Its plan must not depend on statistics, because the server keeps using it as tables grow.
        """
        self._preparable = statement if self.is_direct else ""

    def never_cancel(self, statement: str) -> None:
        """Let one statement finish on the server, even if the client stops waiting for it."""
        self._never_cancelled = statement.encode()

    def run(self, statement: str, *parameters: Parameter) -> list[Row]:
        """Run and commit a statement with the placeholders `$1`, `$2`, …, and return its rows."""
        values = [
            each if each is None or isinstance(each, bytes) else str(each).encode()
            for each in parameters
        ]
        is_binary = [isinstance(each, bytes) for each in parameters]
        timeout = REPLY_TIMEOUT + sum(map(len, filter(None, values))) / SLOWEST_WRITE_RATE
        send = self._pgconn.send_query_params
        arguments: list[Any] = [statement.encode(), values, None]
        if statement == self._preparable:
            send, arguments = self._pgconn.send_query_prepared, [self._prepare(), values]
        arguments += [is_binary, self._pq.Format.BINARY]
        conflicts = 0
        while True:
            try:
                return _rows(self._execute(send, arguments, timeout))
            except StatementError as error:
                conflicts += 1
                if error.sqlstate not in CONFLICTS or conflicts == MAX_CONFLICTS:
                    raise

    def _prepare(self) -> bytes:
        if not self._prepared_name:
            name = secrets.token_hex(8).encode()  # an interrupted attempt may have used a name
            arguments = name, self._preparable.encode()
            self._execute(self._pgconn.send_prepare, arguments, REPLY_TIMEOUT)
            self._prepared_name = name
        return self._prepared_name

    def run_script(self, statements: str) -> None:
        """Run statements without parameters in one transaction."""
        self._execute(self._pgconn.send_query, [statements.encode()], REPLY_TIMEOUT)

    def _execute(self, send: Callable[..., None], arguments: Sequence[Any], timeout: float) -> Any:
        results: list[Any] = []
        with self.lock:
            if self._is_closed:
                raise DriverError("PostgreSQL: the connection is closed")
            interrupted = self._results  # a signal handler may run a statement during another
            try:
                self._receive(timeout)  # or it may have raised an exception
                self._results, self._sent = results, arguments[0]
                send(*arguments)
                self._receive(timeout)
            except self._error as error:
                self._raise_if_failed(results)  # the server's reason for disconnecting
                raise DriverError(_describe(error)) from error
            finally:
                self._results = interrupted
            # The commit follows the rows, and only the end of the reply shows that it succeeded.
            self._raise_if_failed(results)
            if self._pgconn.status != self._pq.ConnStatus.OK:
                raise DriverError("PostgreSQL: the server has closed the connection")
        return results[-1]

    def _receive(self, timeout: float) -> None:
        """Send the rest of the current statement, if there is one, and collect its results."""
        pgconn, active, silence = self._pgconn, self._pq.TransactionStatus.ACTIVE, 0.0
        while pgconn.transaction_status == active:
            is_sending = bool(pgconn.flush())
            if not (is_sending or pgconn.is_busy()):
                if (result := pgconn.get_result()) is not None:
                    self._results.append(result)
            elif _wait([self._socket], is_sending, WAIT_INTERVAL):
                pgconn.consume_input()
                silence = 0.0
            elif (silence := silence + WAIT_INTERVAL) >= timeout or self._is_closed:
                self._is_closed = True
                try:
                    self._cancel()  # first, because a pooler requires the client to be connected
                finally:
                    self._connection.close()
                raise DriverError(f"PostgreSQL: no response within {silence:g} seconds")

    def _cancel(self) -> None:
        """Cancel the current statement, which would keep its session even after a disconnect."""
        # Before libpq 17, cancelling has no timeout, and psycopg holds the GIL while it waits.
        if self._capabilities.has_cancel_safe() and self._sent != self._never_cancelled:
            with suppress(self._error):
                request = self._pgconn.cancel_conn()
                request.start()
                self._finish_cancel(request, self._pq.PollingStatus.WRITING, CANCEL_TIMEOUT)

    def _finish_cancel(self, request: Any, status: int, timeout: float | None) -> None:
        """Complete a cancel request, in the background after `timeout` seconds of silence.

        psycopg's `cancel_safe` would drop the request instead, which crashes PgBouncer 1.18.
        """
        polling = self._pq.PollingStatus
        while status in {polling.READING, polling.WRITING}:
            if not _wait([request.socket], status == polling.WRITING, timeout):
                rest = partial(self._finish_cancel, request, status, None)
                with suppress(RuntimeError):  # no thread can start while the interpreter exits
                    threading.Thread(target=rest, name="minibroker-cancel", daemon=True).start()
                return
            status = request.poll()
        request.finish()

    def _raise_if_failed(self, results: Sequence[Any]) -> None:
        for result in results:
            if result.status == self._pq.ExecStatus.FATAL_ERROR:
                field = self._pq.DiagnosticField
                sqlstate = (result.error_field(field.SQLSTATE) or b"").decode()
                if sqlstate == READ_ONLY:
                    self._write_errors.add(sqlstate)
                # The other fields may quote a message's contents.
                text = result.error_field(field.MESSAGE_PRIMARY) or result.error_message
                raise StatementError(_describe(text.decode(errors="replace")), sqlstate)

    def notifications(self, stop: int) -> Iterator[str]:
        """Yield the payload of each notification, until the descriptor `stop` is readable."""
        try:
            while True:
                while notification := self._pgconn.notifies():
                    yield notification.extra.decode(errors="replace")
                if stop in _wait([self._socket, stop], False, None):
                    return
                self._pgconn.consume_input()
        except self._error as error:
            raise DriverError(_describe(error)) from error

    def _forked(self, parent: int) -> None:
        """Release the socket in a forked child, so that the session ends with the parent."""
        if not self._connection.closed:
            release_in_child([self._socket])

    def close(self) -> None:
        """Disconnect. An unfinished statement is cancelled after `WAIT_INTERVAL` of silence."""
        self._is_closed = True
        if os.getpid() != self._process:  # the session belongs to the parent process
            return
        with self.lock, closing(self._connection), suppress(DriverError, self._error):
            self._receive(WAIT_INTERVAL)


def _describe(error: object) -> str:
    return f"PostgreSQL: {' '.join(str(error).split())}"


def _rows(result: Any) -> list[Row]:
    decoders = [_DECODERS.get(result.ftype(column), bytes) for column in range(result.nfields)]
    return [
        [
            None if (value := result.get_value(row, column)) is None else decode(value)
            for column, decode in enumerate(decoders)
        ]
        for row in range(result.ntuples)
    ]


def _wait(sockets: list[int], or_writable: bool, seconds: float | None) -> list[int]:
    """Wait until sockets are readable, and return them."""
    if not hasattr(select, "poll"):  # Windows, or eventlet
        found = select.select(sockets, sockets if or_writable else [], sockets, seconds)
        return [each for group in found for each in group]
    poller = select.poll()  # `select` rejects descriptors above 1023
    for each in sockets:
        poller.register(each, select.POLLIN | (select.POLLOUT if or_writable else 0))
    return [each for each, _ in poller.poll(None if seconds is None else seconds * 1000)]
