"""One STOMP client connection. It owns no socket, clock or thread."""

from __future__ import annotations

from contextlib import suppress

from ...errors import AMQPError, NotAllowed
from ...model.access import AnswerPending
from ...model.admission import PublishDeferred
from ...model.naming import storable_text
from ...version import __version__
from ...wire import stomp
from ...wire.stomp import FrameTooLarge, Headers, STOMPError
from ..incomplete import UNCOUNTED_BYTES
from ..protocol import CLOSED, OPEN, OPENING, ServerConnection
from ..sasl import LoginRefused
from .login import describe_refusal, log_in, negotiate_heartbeats, negotiate_version
from .receipts import receipt_frame
from .session import Session, error_frame

CONNECT = "CONNECT", "STOMP"


class STOMPConnection(ServerConnection):
    """The server side of a STOMP connection. Guarded by the broker's lock.

    Each piece of its output is one frame or heartbeat, so that it can be one WebSocket message.
    """

    protocol = "STOMP"
    heartbeat_frame = b"\n"

    def begin(self) -> None:
        """Initialize the state that is specific to STOMP."""
        self.state = OPENING
        self.client_properties = {"product": "STOMP client"}
        self.version = ""
        self.session: Session | None = None
        self._unterminated = bytearray()
        """An incomplete frame without `content-length`, whose body ends at the next NUL."""
        self._deferred: PublishDeferred | None = None
        """Set while the first postponed frame waits for disk space."""
        self._disconnect: Headers | None = None
        """The headers of a `DISCONNECT` that waits for earlier receipts."""

    # -- Input

    def consume(self, data: bytes) -> None:
        """Parse and handle the next bytes from the client."""
        limit, at = self.settings.stomp_max_frame_size, 0
        if self._unterminated:
            self._unterminated += data
            if 0 not in data and len(self._unterminated) < limit:
                self._admit_incomplete(len(self._unterminated))
                return
            data, self._unterminated = bytes(self._unterminated), bytearray()
        try:
            while self.state is not CLOSED and self._disconnect is None:
                at = stomp.skip_heartbeats(data, at)
                if at == len(data):
                    return
                head = stomp.read_head(data, at)
                if head is None:
                    self.keep_partial(data[at:], 1)
                    return
                command, headers, body_at = head
                end = stomp.find_end(data, command, headers, body_at, at + limit - 1, limit)
                if not 0 <= end < len(data):
                    self._await_rest(data[at:], end - at + 1 if end >= 0 else None)
                    return
                if self.full or not self._try_frame(command, headers, data[body_at:end]):
                    self.hold(data[at:], blocked=not (self.full or self.is_waiting))
                    return
                at = end + 1
        except AMQPError as error:
            if isinstance(error, FrameTooLarge) and error.command == "SEND" and self.session:
                self.session.report_refusal(error, error.headers, error.size)
            self.fail(error)

    def _await_rest(self, start: bytes, size: int | None) -> None:
        """Buffer the start of a frame of `size` bytes, or of unknown size."""
        if size is None:
            self._unterminated = bytearray(start)
            self._admit_incomplete(len(start))
        elif size > UNCOUNTED_BYTES and self.flow_control.blocks_all:
            self.hold(start, blocked=True)
        else:
            self._admit_incomplete(size)
            self.keep_partial(start, size - len(start))

    def _admit_incomplete(self, size: int) -> None:
        """Count a large frame towards the memory limit, which allows it to finish."""
        if size <= UNCOUNTED_BYTES:
            return
        if self.flow_control.blocks_all and not self.incomplete.size:
            self.hold(b"", blocked=True)
        else:
            self.incomplete.add(size - self.incomplete.size)

    def _try_frame(self, command: str, headers: Headers, body: bytes) -> bool:
        """Handle a frame, or return `False` if it must be repeated. Raises fatal errors."""
        try:
            if self.session is None and not self._connect(command, headers):
                return True
            if self.version == "1.0":
                headers = _trimmed(headers)
            assert self.session is not None
            if command != "SEND":
                self._handle(self.session, command, headers)
            elif self.flow_control.blocks_all and not self.incomplete.size:
                return False
            else:
                self.publishes += 1
                self.session.send(headers, body)
        except AnswerPending as pending:
            self.wait_for(pending)
            return False
        except PublishDeferred as deferred:
            self._deferred = deferred
            return False
        except STOMPError as error:
            if error.is_fatal:
                raise
            self._refuse(error, error)
        if self.incomplete.size:
            self.incomplete.clear()
        return True

    def _handle(self, session: Session, command: str, headers: Headers) -> None:
        if command in CONNECT:
            raise STOMPError("Illegal command", "You are already logged in", is_fatal=True)
        if command == "DISCONNECT":
            self._disconnect = headers
            self.drain()
        else:
            session.handle(command, headers)

    def _connect(self, command: str, headers: Headers) -> bool:
        """Log the client in, and return whether its frame remains to be handled."""
        if command in CONNECT:
            self._log_in(headers, is_implicit=False)
            return False
        if not self.settings.stomp_implicit_connect:
            raise STOMPError("Illegal command", "You must log in using CONNECT first")
        self._log_in({}, is_implicit=True)
        if self.session is None:
            self.hang_up("")
        return self.session is not None

    def _log_in(self, headers: Headers, is_implicit: bool) -> None:
        """Open the session, or send an error after which the client may try again."""
        version = negotiate_version(headers)
        headers = _trimmed(headers) if version == "1.0" else headers
        sending, receiving = negotiate_heartbeats(headers)
        vhost = headers.get("host", self.settings.stomp_vhost)
        self.protocol, self.authenticator.context = f"STOMP {version}", {"vhost": vhost}
        try:
            self.user = self.user or log_in(self.authenticator, headers)
            self.attach(vhost)
        except LoginRefused as refusal:
            self._send_error(describe_refusal(refusal))
            return
        except NotAllowed as error:
            self._refuse(error, STOMPError("Bad CONNECT", f"Virtual host '{vhost}' access denied"))
            self.user = ""
            return
        self.state, self.version, self.session = OPEN, version, Session(self, version)
        self.heartbeats.start(self.now(), receiving, sending)
        if not is_implicit:
            answer = (
                ("server", f"MiniBroker/{__version__}"),
                ("session", self.session.subscriptions.session),
                ("heart-beat", f"{sending * 1000},{receiving * 1000}"),
                ("version", version),
            )
            self.write(stomp.frame("CONNECTED", answer))

    # -- Flow control

    def stays_blocked(self) -> bool:
        """Return whether the client must still wait, and renew its claim for disk space."""
        if self._deferred is None:
            return self.flow_control.blocks_all
        return self._must_wait_for_space(self._deferred)

    def consume_held(self, data: bytes) -> None:
        """Handle the postponed input, starting with the frame that had to wait."""
        self._deferred = None
        self.consume(data)

    # -- Output

    def drain(self) -> None:
        """Encode the model's delivery queue, and complete a `DISCONNECT` that waited for it."""
        session = self.session
        if session is None:
            return
        try:
            session.drain()
        except AMQPError as error:
            self.fail(error)
            return
        if self._disconnect is not None and not session.receipts.waiting:
            self.close_model()
            if "receipt" in self._disconnect:
                self.write(receipt_frame(self._disconnect["receipt"]))
            self.hang_up("closed by the client")

    def _refuse(self, cause: AMQPError, answer: STOMPError) -> None:
        """Log and answer an error after which the connection stays open."""
        text = storable_text(cause._description.strip())
        self.owner.log("frame refused", reason=text, user=self.user)
        self.record_error(text, cause._refused_exchange)
        self.drain()
        self._send_error(answer)

    def _send_error(self, error: AMQPError) -> None:
        if isinstance(error, STOMPError):
            self.write(error_frame(error.summary, str(error)))
        else:
            self.write(error_frame(error.reply_name.lower(), error.reply_text))

    # -- Closing

    def send_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Send `ERROR` and close the connection."""
        self._send_error(error)
        if isinstance(error, FrameTooLarge):  # the client reads only after it has sent the rest
            self.linger("")
        else:
            self.hang_up("")

    def close_model(self) -> None:
        """Encode the remaining output, abort the transactions and close the model connection."""
        session, self.session = self.session, None
        self._unterminated = bytearray()
        if session is not None:
            while self.model is not None and self.model.delivery_queue:
                with suppress(AMQPError):  # the connection is already closing
                    session.drain()
            session.transactions.clear()
        super().close_model()


def _trimmed(headers: Headers) -> Headers:
    """Return headers without the spaces that STOMP 1.0 allows before a value."""
    return {name: value.lstrip(" ") for name, value in headers.items()}
