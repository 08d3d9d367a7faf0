"""An Azure Service Bus emulator for tests, over AMQP 1.0.

It supports queues with locks, dead letters, delays, duplicate detection and receive-and-delete, as
the unmodified azure-servicebus uses them with `UseDevelopmentEmulator=true`. It has no sessions,
transactions, deferred receive, topics or rules. `azure_rest` serves HTTP on the same port.

The nodes are `$cbs`, `QUEUE`, `QUEUE/$DeadLetterQueue`, and a `$management` node for each queue.
Quoted titles are pages of the Service Bus documentation on learn.microsoft.com.
"""

from __future__ import annotations

import argparse
import importlib
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from .azure_access import Access, AuthenticationFailed, Busy, Rejected, key_name
from .azure_management import MESSAGE_LOCK_LOST, Response, handle_request, outgoing, rejection
from .azure_queues import Entry, Namespace, Queue, QueueNotFound
from .azure_rest import RestRequest

# Imported dynamically, because python-qpid-proton is not installed for the static checks.
proton: Any = importlib.import_module("proton")
handlers: Any = importlib.import_module("proton.handlers")
reactor: Any = importlib.import_module("proton.reactor")

CBS = "$cbs"
MANAGEMENT = "/$management"
MAX_MESSAGE_SIZE = 262144
MESSAGE_TOO_LARGE = "amqp:link:message-size-exceeded"
TICK = 0.05
CREDIT = 100
LATENCY = 0.002
"""Seconds between a receiver's credit and the message store's response."""
IDLE_TIMEOUT = 600.0
"""Seconds after which an unused link is closed ("AMQP errors in Azure Service Bus")."""

DATA = 0x75
# A message section starts as a described type with a one-byte section code.
SECTIONS = tuple(bytes([0, 0x53, code]) for code in (0x70, 0x71, 0x72, 0x73, 0x74, 0x75, 0x77))


def sections(raw: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the code and content of each section of an encoded message (AMQP 3.2)."""
    at = 0
    while at < len(raw):
        if raw[at + 1] == 0x53:
            code, at = raw[at + 2], at + 3
        else:
            code, at = int.from_bytes(raw[at + 2 : at + 10], "big"), at + 10
        # AMQP 1.6: the constructor's upper four bits determine the size encoding.
        match raw[at] >> 4:
            case 0xA | 0xC:
                head, size = 2, raw[at + 1]
            case 0xB | 0xD:
                head, size = 5, int.from_bytes(raw[at + 1 : at + 5], "big")
            case _:
                head, size = 1, 0
                if raw[at] != 0x45:
                    return  # a value of another kind, which is the last section
        yield code, raw[at + head : at + head + size]
        at += head + size


def messages_in(raw: bytes) -> list[Any]:
    """Decode a single message, or the messages in a batch's data sections."""
    parts = [content for code, content in sections(raw) if code == DATA]
    if not parts or not all(part.startswith(SECTIONS) for part in parts):
        parts = [raw]
    found = []
    for part in parts:
        message = proton.Message()
        message.decode(part)
        found.append(message)
    return found


class Incoming(handlers.IncomingMessageHandler):  # type: ignore[misc]  # imported dynamically
    """Passes on a transfer's raw bytes, because Proton decodes only the first data section."""

    def on_delivery(self, event: Any) -> None:
        delivery = event.delivery
        link = delivery.link
        if not link.is_receiver:
            return
        if delivery.aborted:
            delivery.settle()
        elif delivery.readable and not delivery.partial:
            raw = bytes(link.recv(delivery.pending))
            link.advance()
            if link.state & proton.Endpoint.LOCAL_ACTIVE:
                self.delegate.on_transfer(delivery, raw)


class Watcher:
    """Calls a function whenever a socket is readable, until the function returns true."""

    def __init__(self, container: Any, sock: socket.socket, on_readable: Callable[[], Any]) -> None:
        self._on_readable = on_readable
        selectable = container.selectable(handler=self, delegate=sock)
        selectable.reading = True
        selectable._transport = None
        container.update(selectable)

    def on_selectable_readable(self, event: Any) -> None:
        if not event.selectable.is_terminal and self._on_readable():
            event.selectable.terminate()  # closes the socket
            event.selectable.update()


class ServiceBus(handlers.MessagingHandler):  # type: ignore[misc]  # imported dynamically
    """The links of all connections to the queues of one namespace."""

    def __init__(self, port: int, namespace: Namespace, idle_timeout: float) -> None:
        super().__init__(prefetch=0, auto_accept=False, auto_settle=False)
        self.handlers[:] = [
            Incoming(False, self) if isinstance(each, handlers.IncomingMessageHandler) else each
            for each in self.handlers
        ]
        self.port = port
        self.namespace = namespace
        self.access = namespace.access
        self.idle_timeout = idle_timeout
        self.receivers: dict[Queue, list[Any]] = {}
        """Each queue's links to receiving clients, in round-robin order."""
        self.reply_links: list[Any] = []
        """The links on which `$cbs` and `$management` answer."""
        self.attached: list[tuple[Any, Queue | None]] = []
        """Every open link, with its queue."""
        self.delivered: dict[bytes, tuple[Any, Queue, Entry]] = {}
        self.container: Any = None

    def on_start(self, event: Any) -> None:
        self.container = event.container
        listener = socket.create_server(("127.0.0.1", self.port))
        Watcher(self.container, listener, lambda: self._accept(listener))
        self.container.schedule(TICK, self)
        print("listening", flush=True)  # noqa: T201 -- the readiness signal

    def _accept(self, listener: socket.socket) -> None:
        sock, _ = listener.accept()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        Watcher(self.container, sock, lambda: self._serve(sock))

    def _serve(self, sock: socket.socket) -> bool:
        """Choose the protocol of a new connection by its first byte."""
        with suppress(OSError):
            if sock.recv(1, socket.MSG_PEEK) == b"A":
                self._serve_amqp(sock.dup())
            else:
                connections = {link.connection for link, _ in self.attached}
                self.access.requests["connections "] = len(connections)
                RestRequest(sock, self.namespace, self._delete)
        return True

    def _serve_amqp(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        transport = proton.Transport(proton.Transport.SERVER)
        connection = self.container.connection(self.container.handler)
        connection._acceptor = self  # marks it as incoming: proton would otherwise connect
        transport.bind(connection)
        selectable = transport._selectable = self.container.selectable(delegate=sock)
        selectable._transport = transport
        handlers.IOHandler.update(transport, selectable, self.container.now)

    def _delete(self, queue: Queue) -> None:
        """Delete a queue, and detach its links."""
        deleted = self.namespace.delete(queue)
        gone = [link for link, its_queue in self.attached if its_queue in deleted]
        self._detach(gone, "amqp:not-found", f"The entity {queue.name!r} could not be found.")

    def _detach(self, links: list[Any], condition: str, text: str) -> None:
        for link in links:
            link.condition = proton.Condition(condition, text)
            link.close()
            _flush(link.connection.transport)  # so that the detach precedes an HTTP response
        self._forget(links)

    def on_timer_task(self, event: Any) -> None:
        self.namespace.tick()
        for queue in list(self.receivers):
            self.pump(queue)
        oldest = time.monotonic() - self.idle_timeout
        if idle := [link for link, _ in self.attached if _is_idle_since(link, oldest)]:
            self._detach(idle, "amqp:link:detach-forced", "The idle timer has expired.")
        self.container.schedule(TICK, self)

    # Links. Roles are the server's: a sender link leads to a receiving client.

    def on_link_opening(self, event: Any) -> None:
        link = event.link
        link.used_at, link.asked_at, link.refusal = time.monotonic(), None, None
        try:
            queue = self._queue_of(_address(link))
            if queue is not None and _is_queue_link(link):
                right: Any = "Send" if link.is_receiver else "Listen"
                self.access.authorize(link.connection.key, queue.name, right)
                self.access.admit("attach", queue.name)
        except (QueueNotFound, Rejected) as error:
            # A refusal is an attach without the node, followed by a detach (AMQP 1.0, 2.6.3).
            link.refusal = getattr(error, "condition", "amqp:not-found"), str(error)
            link.source.type = link.target.type = proton.Terminus.UNSPECIFIED
            return
        link.source.copy(link.remote_source)
        link.target.copy(link.remote_target)
        self.attached.append((link, queue))
        if link.is_receiver:
            link.max_message_size = MAX_MESSAGE_SIZE
            return
        link.rcv_settle_mode = link.remote_rcv_settle_mode
        link.snd_settle_mode = link.remote_snd_settle_mode
        if queue is not None and _is_queue_link(link):
            self.receivers.setdefault(queue, []).append(link)
        else:
            self.reply_links.append(link)

    def on_link_opened(self, event: Any) -> None:
        if event.link.refusal:
            self._detach([event.link], *event.link.refusal)
        elif event.link.is_receiver:
            event.link.flow(CREDIT)

    def on_link_closing(self, event: Any) -> None:
        self._forget([event.link])

    def on_connection_closing(self, event: Any) -> None:
        self._forget_connection(event.connection)

    def on_disconnected(self, event: Any) -> None:
        self._forget_connection(event.connection)

    def on_link_flow(self, event: Any) -> None:
        for queue, links in self.receivers.items():
            if event.link in links:
                event.link.used_at = time.monotonic()
                self.pump(queue)
                return

    def on_sendable(self, event: Any) -> None:
        self.on_link_flow(event)

    # Incoming transfers.

    def on_transfer(self, delivery: Any, raw: bytes) -> None:
        """Handle a complete transfer."""
        address = _address(delivery.link)
        delivery.link.used_at = time.monotonic()
        try:
            queue = self._queue_of(address)
        except QueueNotFound:
            return  # its link is being closed
        is_request = queue is None or address.endswith(MANAGEMENT)
        condition = None if queue is None or is_request else self._store(delivery.link, queue, raw)
        delivery.local.condition = condition
        delivery.update(proton.Delivery.REJECTED if condition else proton.Delivery.ACCEPTED)
        delivery.settle()
        delivery.link.flow(1)
        for message in messages_in(raw) if is_request else ():
            if queue is None:
                self._reply(delivery.link, message, self._put_token(delivery.link, message), None)
            else:
                found = self._request(delivery.link, queue, message)
                self._reply(delivery.link, message, found.properties, found.body)
        if queue is not None:
            self.pump(queue)

    def _store(self, link: Any, queue: Queue, raw: bytes) -> Any:
        """Store the messages of a transfer, or return the condition that rejects it."""
        if len(raw) > MAX_MESSAGE_SIZE:
            words = f"The received message (size:{len(raw)}) exceeds {MAX_MESSAGE_SIZE} bytes."
            return proton.Condition(MESSAGE_TOO_LARGE, words, {"size": len(raw)})
        messages = messages_in(raw)
        try:
            self.access.authorize(link.connection.key, queue.name, "Send")
            self.access.admit("send", queue.name, len(messages))
            self.namespace.accept(queue, messages)
        except Rejected as error:
            return _condition(error)
        return None

    def _request(self, link: Any, queue: Queue, request: Any) -> Response:
        """Answer a request to a management node. Each operation requires Listen."""
        properties = request.properties or {}
        operation = str(properties.get("operation"))
        # Inferred from the SDK, which sends this property in order to keep the link alive.
        for receiver in self.receivers.get(queue, []):
            if receiver.name == _text(properties.get("associated-link-name")):
                receiver.used_at = time.monotonic()
        try:
            self.access.authorize(link.connection.key, queue.name, "Listen")
            self.access.admit(operation.removeprefix("com.microsoft:"), queue.name)
        except Rejected as error:
            return rejection(error)
        return handle_request(self.namespace, queue, operation, request.body)

    def _put_token(self, link: Any, request: Any) -> dict[str, Any]:
        """Return the `$cbs` response. The queue must exist, and the key must have a right to it."""
        status, text, more = 202, "Accepted", {}
        link.connection.key = key_name(request.body)
        try:
            self.access.authenticate(link.connection.key)
            queue = self.namespace.find(str((request.properties or {}).get("name")))
            self.access.authorize(link.connection.key, queue.name, None)
            self.access.admit("put-token", queue.name)
        except QueueNotFound as error:
            status, text = 404, str(error)
        except Rejected as error:
            status, text = error.status, str(error)
            if isinstance(error, AuthenticationFailed):
                more = {"error-condition": proton.symbol(error.condition)}
        return {"status-code": proton.int32(status), "status-description": text, **more}

    def _reply(self, request_link: Any, request: Any, properties: Any, body: Any) -> None:
        node = _address(request_link)
        links = [
            link
            for link in self.reply_links
            if link.connection == request_link.connection and _address(link) == node
        ]
        named = [link for link in links if link.remote_target.address == request.reply_to]
        for link in (named or links)[-1:]:
            link.send(proton.Message(body=body, correlation_id=request.id, properties=properties))

    # Outgoing transfers.

    def pump(self, queue: Queue) -> None:
        """Deliver the ready messages round-robin to the links that have credit, and answer drains.

        Microsoft's AMQP library answers a drain as soon as it has passed on the credit
        (Azure/azure-amqp, `AmqpLink.ProcessFlow`). Inferred: the message store responds later.
        With a latency of 0, it responds before the drain is answered.
        """
        links = self.receivers.get(queue, [])
        if links and self._latency(queue):
            self._answer_drains(queue, links)
        asking = [link for link in links if self._has_store_responded(queue, link)]
        while asking and queue.ready:
            link = asking.pop(0)
            if not self._deliver(queue, link):
                break
            links.remove(link)
            links.append(link)
            if link.credit > 0:
                asking.append(link)
            else:
                link.asked_at = None
        self._answer_drains(queue, links)

    def _latency(self, queue: Queue) -> float:
        latencies = self.access.latencies.items()
        return next((each for prefix, each in latencies if queue.name.startswith(prefix)), LATENCY)

    def _answer_drains(self, queue: Queue, links: list[Any]) -> None:
        for link in links:
            if link.drain_mode and link.credit:
                self.access.requests[f"drain {queue.name}"] += 1
                link.drained()
                link.asked_at = None

    def _has_store_responded(self, queue: Queue, link: Any) -> bool:
        if link.credit <= 0 or not _is_open(link):
            return False
        if link.asked_at is None:
            self.access.requests[f"credit {queue.name}"] += 1
            asked_at = link.asked_at = time.monotonic()
            link.is_served = not self._latency(queue)

            def respond(_: Any) -> None:
                link.is_served |= link.asked_at == asked_at
                self.pump(queue)

            self.container.schedule(self._latency(queue), SimpleNamespace(on_timer_task=respond))
        return bool(link.is_served)

    def _deliver(self, queue: Queue, link: Any) -> bool:
        """Send the next message, and return whether there was one."""
        try:
            self.access.admit("receive", queue.name, 1)
        except Busy:  # inferred: the link keeps its credit, and the delivery is only delayed
            return False
        settled = link.snd_settle_mode == link.SND_SETTLED  # receive-and-delete
        entry = self.namespace.take(queue, lock=not settled)
        if entry is None:
            return False
        entry.link = link.name
        # The lock token is the delivery tag, as in the service.
        tag = entry.token.bytes_le if entry.token is not None else link.delivery_tag()
        delivery = link.delivery(tag)
        link.stream(outgoing(entry))
        link.advance()
        if settled:
            delivery.settle()
        else:
            self.delivered[tag] = (link, queue, entry)
        return True

    def _on_outcome(self, event: Any) -> None:
        delivery = event.delivery
        if not delivery.link.is_sender or not (delivery.remote_state or delivery.settled):
            return
        tag = delivery.tag.encode()
        if tag not in self.delivered:
            return
        _, queue, entry = self.delivered.pop(tag)
        delivery.link.used_at = time.monotonic()
        if entry.token is None or entry.token.bytes_le != tag:
            lost = proton.Condition(MESSAGE_LOCK_LOST, "The lock supplied is invalid.")
            delivery.local.condition = lost
            delivery.update(proton.Delivery.REJECTED)
        else:
            self._settle(delivery, queue, entry)
        delivery.settle()
        self.pump(queue)

    on_accepted = on_rejected = on_released = on_modified = on_settled = _on_outcome

    def _settle(self, delivery: Any, queue: Queue, entry: Entry) -> None:
        kinds, state = proton.Delivery, delivery.remote_state
        try:
            self.access.admit("settle", queue.name)
        except Busy as error:  # the SDK's `check_disposition_outcome` expects errors in this form
            delivery.local.condition = _condition(error)
            delivery.update(kinds.REJECTED)
            return
        if state == kinds.ACCEPTED:
            self.namespace.settle(queue, entry, "completed")
        elif state == kinds.MODIFIED:
            deferred = delivery.remote.undeliverable
            self.namespace.settle(queue, entry, "defered" if deferred else "abandoned")
            delivery.local.failed = True
            delivery.local.undeliverable = deferred
        elif state == kinds.REJECTED:
            condition = delivery.remote.condition
            why = {str(key): value for key, value in ((condition and condition.info) or {}).items()}
            words = why.get("DeadLetterReason"), why.get("DeadLetterErrorDescription")
            self.namespace.settle(queue, entry, "suspended", *words)
        else:
            self.namespace.settle(queue, entry, "released")
            state = kinds.RELEASED
        delivery.update(state)

    def _queue_of(self, address: str) -> Queue | None:
        """Return a node's queue, or None for `$cbs`. Raises QueueNotFound."""
        return None if address == CBS else self.namespace.find(address.removesuffix(MANAGEMENT))

    def _forget_connection(self, connection: Any) -> None:
        self._forget([link for link, _ in self.attached if link.connection == connection])

    def _forget(self, gone: list[Any]) -> None:
        for links in (self.reply_links, *self.receivers.values()):
            links[:] = [link for link in links if link not in gone]
        for link, queue in self.attached:
            if queue is not None and link in gone:
                queue.drop_locks(link.name)
        self.attached = [each for each in self.attached if each[0] not in gone]
        self.delivered = {
            tag: delivered for tag, delivered in self.delivered.items() if delivered[0] not in gone
        }


def _address(link: Any) -> str:
    """Return the address of the node that a link is attached to."""
    node = link.remote_source if link.is_sender else link.remote_target
    return str(node.address or "")


def _is_queue_link(link: Any) -> bool:
    address = _address(link)
    return address != CBS and not address.endswith(MANAGEMENT)


def _is_idle_since(link: Any, oldest: float) -> bool:
    """Return whether a link is idle. Inferred: a receiver with credit is in use."""
    return link.used_at < oldest and _is_queue_link(link) and not (link.is_sender and link.credit)


def _condition(error: Rejected) -> Any:
    # The SDK fails on a rejection without the third field.
    return proton.Condition(error.condition, str(error), {"status": error.status})


def _text(value: Any) -> str:
    return bytes(value).decode() if isinstance(value, (bytes, memoryview)) else str(value)


def _flush(transport: Any) -> None:
    """Write a connection's pending frames now, instead of in the next event-loop iteration."""
    if transport is not None and (size := transport.pending()) > 0:
        with suppress(OSError):
            transport.pop(transport._selectable.send(transport.peek(size)))


def _is_open(link: Any) -> bool:
    return bool(link.state & proton.Endpoint.LOCAL_ACTIVE)


def main() -> None:
    """Serve until the process is terminated."""
    parser = argparse.ArgumentParser(description="a stand-in for Azure Service Bus, for tests")
    parser.add_argument("port", type=int)
    parser.add_argument("--lock", type=float, default=5, help="lock duration in seconds")
    parser.add_argument("--max-deliveries", type=int, default=10)
    parser.add_argument("--partitions", type=int, default=1, help="of every queue, as in Premium")
    parser.add_argument("--idle-timeout", type=float, default=IDLE_TIMEOUT, help="of a link")
    parser.add_argument("--credits", type=int, default=0, help="per second; 0 for no limit")
    parser.add_argument("--queue", action="append", default=[], help="the name of a queue")
    parser.add_argument("--create", action="store_true", help="create queues on first use")
    parser.add_argument("--file", default=":memory:", help="the SQLite database file")
    given = parser.parse_args()
    namespace = Namespace(
        given.file,
        names=given.queue,
        create=given.create,
        lock=given.lock,
        max_deliveries=given.max_deliveries,
        partitions=given.partitions,
    )
    namespace.access = Access(given.credits)
    reactor.Container(ServiceBus(given.port, namespace, given.idle_timeout)).run()


if __name__ == "__main__":
    main()
