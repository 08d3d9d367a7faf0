"""`/ws`: MQTT over a WebSocket, whose messages are the bytes that other clients send by TCP.

Source: MQTT 3.1.1 and MQTT 5, chapter 6; RabbitMQ's plugin Web MQTT for the path.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from starlette.websockets import WebSocket, WebSocketDisconnect

from ...errors import FrameInvalid, InternalError
from ...server.mqtt import MQTTConnection
from ...server.protocol import log_event
from ...server.sasl import Peer
from ...server.settings import ServerSettings
from ..login import is_from_here
from ..refusals import bad_request

if TYPE_CHECKING:
    from ...broker.broker import Broker

SUBPROTOCOLS = ("mqtt", "mqttv3.1")


def subprotocol_of(socket: WebSocket) -> str:
    """The one that a client wants. Raises Refused."""
    for each in socket.scope["subprotocols"]:
        if each in SUBPROTOCOLS:
            return str(each)
    raise bad_request("the subprotocol `mqtt` is spoken here, and no other")


class MQTTWebSocket:
    """Carries the bytes between a WebSocket and its `MQTTConnection`, whose `Outlet` it is."""

    def __init__(self, broker: Broker, socket: WebSocket) -> None:
        self._model = broker.model
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        client, own = socket.client, socket.scope.get("server")
        self._peer = Peer(
            is_from_here(socket),
            address=None if client is None else (client.host, client.port),
            own_address=None if own is None or own[1] is None else (own[0], own[1]),
        )
        self._name = "unix" if client is None else f"{client.host}:{client.port}"
        self._due = asyncio.Event()
        """Whether there may be something to write."""
        self._readable = asyncio.Event()
        """Whether more is wanted of the client."""
        self._over = asyncio.Event()
        """Whether nobody waits for the client any longer."""
        self._settings = ServerSettings()
        self._connection = MQTTConnection(broker, self._settings, self._peer, self)

    async def serve(self) -> None:
        """Until one of both sides ends it."""
        tasks = [
            asyncio.create_task(each) for each in (self._read(), self._write(), self._over.wait())
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for each in tasks:
                each.cancel()
            for ended in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(ended, Exception):
                    self._model.failed(f"serving {self._name}", ended)
            self._connection.lost()

    async def _read(self) -> None:
        while True:
            message = await self._socket.receive()
            if message["type"] == "websocket.disconnect":
                return
            self._receive(message.get("bytes"))
            self._readable.clear()
            self._due.set()
            await self._readable.wait()

    def _receive(self, data: bytes | None) -> None:
        """Take a message; None is one of text."""
        if data is None:
            self._connection.fail(FrameInvalid("MQTT comes in binary messages, and not in text"))
            return
        self._peer.received += len(data)
        self._peer.reads += 1
        try:
            self._connection.receive(data)
        except Exception as error:  # noqa: BLE001 -- it is told
            self._model.failed(f"an error of the broker: serving {self._name}", error)
            self._connection.fail(InternalError("an error of the broker, see its log"))

    async def _write(self) -> None:
        ending = False
        while not ending:
            await self._due.wait()
            self._due.clear()
            ending = self._connection.ending  # before the last is taken: nothing comes after it
            data = self._take()
            try:
                if data:
                    await self._socket.send_bytes(data)
                if ending:
                    await self._socket.close()
            except (WebSocketDisconnect, RuntimeError):
                return  # the server closed the socket before it says so: Starlette and uvicorn
            if self._connection.reading:
                self._readable.set()

    def _take(self) -> bytes:
        """What is to be written."""
        journal = self._model.journal
        if journal is not None and journal.confirms:
            journal.committer.hasten()
        data = b"".join(self._connection.take())
        if data:
            self._peer.sent += len(data)
            self._peer.writes += 1
        return data

    # -- what the connection calls

    def woken(self) -> None:
        """The connection has something to write, or has ended. Called in any thread."""
        with suppress(RuntimeError):  # the loop is closed, and with it the socket
            self._loop.call_soon_threadsafe(self._look)

    def _look(self) -> None:
        self._due.set()
        self._connection.notice()  # also while the client does not take what is written
        if self._connection.aborted:
            self._over.set()
        elif self._connection.ending:
            self._loop.call_later(self._settings.close_timeout, self._over.set)

    def told(self, event: str, **fields: object) -> None:
        """Log an event of the connection."""
        log_event(self._name, event, fields)
