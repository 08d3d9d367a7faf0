"""`/ws`: MQTT and STOMP over WebSocket. The messages carry the same bytes as a TCP connection.

Source: MQTT 3.1.1 and MQTT 5, chapter 6; RabbitMQ's Web MQTT and Web STOMP plugins.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from ...core.broker import CoreBroker
from ...errors import FrameInvalid, InternalError
from ...server.event_log import log_event
from ...server.protocols import WEB_STOMP, ListenerProtocol
from ...server.sasl import Peer
from ...server.settings import ServerSettings
from ..cors import AllowedOrigins
from ..errors import ApiError, bad_request
from ..http_connections import cipher_of, mark_logged_in
from ..login import bars_guest, credentials, is_local_origin, is_local_request

SLICE_SIZE = 64 << 10
"""The bytes of a WebSocket message that are handled at a time, under the broker's lock."""


def subprotocol_of(socket: WebSocket, protocol: ListenerProtocol) -> str | None:
    """Return the best subprotocol that the client offers. Raises `ApiError` if one is required."""
    for each in protocol.subprotocols:
        if each in socket.scope["subprotocols"]:
            return each
    if not protocol.is_text:
        raise bad_request(f"the WebSocket subprotocol must be `{protocol.subprotocols[0]}`")
    return None


def wrong_path_route(protocol: ListenerProtocol, path: str) -> WebSocketRoute:
    """Return a fallback route that rejects every WebSocket, and names the protocol's path."""

    async def reject(socket: WebSocket) -> None:
        name = protocol.title.removesuffix("s")
        reason = f"{name} uses the path {socket.scope.get('root_path', '')}{path}"
        # Client libraries and browsers do not show the response to a failed handshake.
        if any(each in protocol.subprotocols for each in socket.scope["subprotocols"]):
            log_event(
                _name_of(socket), "closing", {"path": socket.scope["path"][:200], "reason": reason}
            )
        await socket.send_denial_response(PlainTextResponse(reason, 404))

    return WebSocketRoute("/{other:path}", reject)


def _name_of(socket: WebSocket) -> str:
    client = socket.client
    return "unix" if client is None else f"{client.host}:{client.port}"


def app(
    broker: CoreBroker, settings: ServerSettings, protocol: ListenerProtocol, path: str
) -> Starlette:
    """Build the application for a port that serves only one protocol, to pages of any origin."""
    has_http_auth = protocol is WEB_STOMP and settings.web_stomp_http_auth

    async def serve(socket: WebSocket) -> None:
        header = socket.headers.get("authorization") if has_http_auth else None
        try:
            subprotocol = subprotocol_of(socket, protocol)
            login = None if header is None else credentials(header)
        except ApiError as refused:
            await socket.send_denial_response(PlainTextResponse(refused.reason, refused.status))
            return
        may_be_local = is_local_origin(socket.headers.get("origin"))
        with suppress(WebSocketDisconnect, OSError):  # the client left during the handshake
            await socket.accept(subprotocol)
            await ClientWebSocket(broker, settings, protocol, socket, may_be_local, login).serve()

    return Starlette(routes=[WebSocketRoute(path, serve), wrong_path_route(protocol, path)])


class ClientWebSocket:
    """Transfers bytes between a WebSocket and a `ServerConnection`, acting as its `SocketOwner`."""

    def __init__(
        self,
        broker: CoreBroker,
        settings: ServerSettings,
        protocol: ListenerProtocol,
        socket: WebSocket,
        may_be_local: bool = True,
        login: tuple[str, bytes] | None = None,
    ) -> None:
        assert protocol.carries and protocol.carries.connection  # noqa: PT018 -- for the type checker
        self._title, self._is_text = protocol.carries.title, protocol.is_text
        self._model = broker._model
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        client, own = socket.client, socket.scope.get("server")
        self._peer = Peer(
            may_be_local and is_local_request(socket),
            address=None if client is None else (client.host, client.port),
            own_address=None if own is None or own[1] is None else (own[0], own[1]),
            cipher=cipher_of(socket.scope),
            credentials=login,
            bars_guest=bars_guest(socket, broker.users, AllowedOrigins((), settings)),
        )
        self._name = _name_of(socket)
        self._write_pending = asyncio.Event()
        """Set when there may be data to write."""
        self._readable = asyncio.Event()
        """Set when the connection is ready for more input."""
        self._aborted = asyncio.Event()
        """Set when the broker stops waiting for the client."""
        self._settings = settings
        self._connection = protocol.carries.connection()(broker, settings, self._peer, self)

    async def serve(self) -> None:
        """Serve the connection until either side closes it."""
        tasks = [
            asyncio.create_task(each)
            for each in (self._read(), self._write(), self._aborted.wait())
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for each in tasks:
                each.cancel()
            for ended in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(ended, Exception):
                    self._model.on_error(f"serving {self._name}", ended)
            self._connection.lost()

    async def _read(self) -> None:
        while True:
            message = await self._socket.receive()
            if message["type"] == "websocket.disconnect":
                return
            data = message.get("bytes")
            if data is None and self._is_text:
                data = message["text"].encode()
            if data is None:
                error = FrameInvalid(f"{self._title} requires binary WebSocket messages, not text")
                self._connection.fail(error)
                await self._flush()
                continue
            for at in range(0, len(data) or 1, SLICE_SIZE):
                self._receive(data[at : at + SLICE_SIZE])
                self._note_login()
                await self._flush()
            self._note_login()  # an authentication service answers during the flush

    def _note_login(self) -> None:
        if self._connection.model is not None:
            mark_logged_in(self._socket.scope)

    async def _flush(self) -> None:
        """Wait until the output is written and the connection is ready for more input."""
        self._readable.clear()
        self._write_pending.set()
        await self._readable.wait()

    def _receive(self, data: bytes) -> None:
        self._peer.received += len(data)
        self._peer.reads += 1
        try:
            self._connection.receive(data)
        except Exception as error:  # noqa: BLE001 -- reported below
            self._model.on_error(f"serving {self._name}", error)
            self._connection.fail(InternalError("internal error; see the broker's log"))

    async def _write(self) -> None:
        ending = False
        while not ending:
            await self._write_pending.wait()
            self._write_pending.clear()
            # Read this before taking the data, so that no output can follow the close.
            ending = self._connection.ending or self._connection.discarding
            messages = self._take()
            try:
                for data in messages:
                    await self._send(data)
                if ending:
                    await self._socket.close()
            except WebSocketDisconnect, RuntimeError:
                # Starlette and uvicorn raise these if the socket closed before they reported it.
                return
            if self._connection.reading:
                self._readable.set()

    async def _send(self, data: bytes) -> None:
        self._peer.sent += len(data)
        self._peer.writes += 1
        text = None
        if self._is_text and not self._settings.web_stomp_binary:
            with suppress(UnicodeDecodeError):  # a browser would close the WebSocket
                text = data.decode()
        await (self._socket.send_bytes(data) if text is None else self._socket.send_text(text))

    def _take(self) -> list[bytes]:
        """Return the messages to send, and expedite a commit that confirms wait for."""
        journal = self._model.journal
        if journal is not None and journal.confirms:
            journal.committer.request_commit()
        pieces = self._connection.take()
        if self._is_text:
            return list(map(bytes, pieces))
        return [data] if (data := b"".join(pieces)) else []

    # -- Callbacks from the connection

    def wake(self) -> None:
        """Schedule a write, because the connection has output or has ended. Thread-safe."""
        with suppress(RuntimeError):  # the event loop is closed, and so is the socket
            self._loop.call_soon_threadsafe(self._on_wakeup)

    def _on_wakeup(self) -> None:
        self._write_pending.set()
        self._connection.poll_broker()  # needed even while the client is not reading
        if self._connection.aborted:
            self._aborted.set()
        elif self._connection.ending:
            self._loop.call_later(self._settings.close_timeout, self._aborted.set)

    def log(self, event: str, **fields: object) -> None:
        """Log a connection event."""
        log_event(self._name, event, fields)
