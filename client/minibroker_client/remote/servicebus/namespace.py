"""A namespace of Service Bus: its queues, and the connections to those that are used.

Queues are made and deleted over HTTPS, which emulators do not have and for which a policy needs the
right to manage. Without it they have to be there; in an emulator they may come by themselves.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qsl

from ...transport.base import Address
from ..driver import DriverError
from ..shared import needed, tls_options
from .links import Azure, Link, Sender
from .messages import SCHEDULED, queue_name
from .receiver import Receiver

L = TypeVar("L", bound=Link)
logger = logging.getLogger(__name__)
SHORTEST_LOCK = 5.0
"""Seconds for which the service locks a message at least."""
MOST_DELIVERIES = 2000
"""As many as the service can have: how many are too many is for `x-delivery-limit` to say."""
PEEKED = 1000
"""Messages that are counted at most where only peeking can count them."""
UNUSED = 120.0
"""Seconds after which the links of a queue that is not used are closed."""
DEAD = "/$DeadLetterQueue"
IDENTITY = "DefaultAzureCredential"


class Namespace:
    """One client of a namespace. Thread-safe."""

    def __init__(
        self,
        address: Address,
        prefix: str,
        creates: bool,
        lock_seconds: float,
        named: Callable[[str, str], str] = queue_name,
    ) -> None:
        """Queues that are made here are locked for so long, or for the service's shortest time.

        `named` gives the name of a queue there, from its own and the prefix.
        """
        self.azure = Azure()
        self.prefix = prefix
        self._named = named
        self.lock_seconds = max(lock_seconds, SHORTEST_LOCK)
        self.client, self.admin = _connected(self.azure, address, creates)
        self._senders: dict[str, Sender] = {}
        self._receivers: dict[str, Receiver] = {}
        self._lock = threading.Lock()

    def name(self, queue: str) -> str:
        """What a queue is called there."""
        return self._named(queue, self.prefix)

    def sender(self, queue: str) -> Sender:
        """The one that sends to a queue."""
        get = self.client.get_queue_sender
        return self._link(self._senders, queue, Sender, partial(self._open, get, queue))

    def receiver(self, queue: str, expired: bool = False) -> Receiver:
        """The one that receives from a queue, or from where the service puts what expired there."""
        place = {"sub_queue": "deadletter"} if expired else {}
        make = partial(self._open, self.client.get_queue_receiver, queue, **place)
        return self._link(self._receivers, queue + DEAD * expired, Receiver, make)

    def _open(self, get: Callable[..., Any], queue: str, **place: str) -> Any:
        # Only what is known to come is waited for. It is also how long a write may take.
        return get(self.name(queue), socket_timeout=1, **place)

    def _link(self, links: dict[str, L], queue: str, kind: type[L], make: Callable[[], Any]) -> L:
        old = []
        with self._lock:
            link = links.get(queue)
            if link is None:
                now = time.monotonic()
                # Each is a connection.
                unused = [name for name, each in links.items() if now - each.used > UNUSED]
                old = [links.pop(name) for name in unused]
                link = links[queue] = kind(self.azure, make)
        for each in old:
            each.close()
        return link

    def create(self, queue: str, keeps_expired: bool = False) -> None:
        """Create a queue if that is allowed. Of one that is there only `keeps_expired` is set."""
        if self.admin is None:
            return
        name = self.name(queue)
        core = self.azure.core
        try:
            try:
                self.admin.create_queue(
                    name,
                    lock_duration=timedelta(seconds=self.lock_seconds),
                    max_delivery_count=MOST_DELIVERIES,
                    dead_lettering_on_message_expiration=keeps_expired,
                )
            except core.ResourceExistsError:
                if keeps_expired:
                    _keep_expired(self.admin, name)
        except core.AzureError as error:
            if getattr(error, "status_code", None) not in {401, 403}:
                raise DriverError(f"Service Bus: queue {name!r}: {error}") from error
            logger.info("azureservicebus:// may not create queues: they have to be there")
            self.admin = None

    def delete(self, queue: str) -> bool:
        """Delete a queue; whether that can be done."""
        if self.admin is None:
            return False
        try:
            self.admin.delete_queue(self.name(queue))
        except self.azure.core.ResourceNotFoundError:
            pass
        except self.azure.core.AzureError as error:
            raise DriverError(f"Service Bus: queue {queue!r}: {error}") from error
        return True

    def size(self, queue: str) -> int:
        """How many messages are ready or leased by anybody. `QueueGone` when there is no queue.

        Without the right to manage at most `PEEKED` are counted.
        """
        if self.admin is not None:
            properties: Any = self.azure.ask(
                self.admin.get_queue_runtime_properties, self.name(queue)
            )
            return int(properties.active_message_count)
        count, first = 0, 1
        receiver = self.receiver(queue)
        while count < PEEKED and (found := receiver.peek(first, 250)):
            first = found[-1].sequence_number + 1
            count += sum(_is_active(message) for message in found)
        return count

    def close_links(self, queue: str) -> None:
        """Close what leads to a queue, which is deleted."""
        with self._lock:
            links = [self._senders.pop(queue, None), self._receivers.pop(queue, None)]
        for link in links:
            if link is not None:
                link.close()

    def close(self) -> None:
        """End all connections."""
        with self._lock:
            links = [*self._senders.values(), *self._receivers.values()]
            self._senders, self._receivers = {}, {}
        for link in links:
            link.close()
        if self.admin is not None:
            self.admin.close()


def _keep_expired(admin: Any, name: str) -> None:
    """Let the service put what expires in a queue among its dead letters."""
    properties = admin.get_queue(name)
    if not properties.dead_lettering_on_message_expiration:
        properties.dead_lettering_on_message_expiration = True
        admin.update_queue(properties)


def _is_active(message: Any) -> bool:
    """Whether a peeked message is neither scheduled nor deferred."""
    if message.state.value:
        return False
    due = (message.raw_amqp_message.annotations or {}).get(SCHEDULED)
    return due is None or int(due) <= time.time() * 1000


def _connected(azure: Azure, address: Address, creates: bool) -> tuple[Any, Any]:
    """The library's client, and the one for management, where it can be used."""
    settings = {
        # The client's own options say how often to try again; a put must not happen twice.
        "retry_total": 0,
        "try_timeout": address.connect_timeout or 10,
        **for_azure(address),
    }
    management = needed("azure.servicebus.management", "azure").ServiceBusAdministrationClient
    if address.userid == IDENTITY:
        credential = needed("azure.identity", "azure").DefaultAzureCredential()
        host = address.hostname
        client = azure.bus.ServiceBusClient(host, credential, **settings)
        return client, management(host, credential) if creates else None
    text, is_emulator = _connection_string(address)
    try:
        client = azure.bus.ServiceBusClient.from_connection_string(text, **settings)
    except ValueError as error:
        raise ValueError(f"azureservicebus:// {error}") from error
    if is_emulator or not creates:
        return client, None
    return client, management.from_connection_string(text)


def for_azure(address: Address) -> dict[str, Any]:
    """Arguments of `ServiceBusClient`."""
    given = tls_options(address)
    if given.get("certfile"):
        raise ValueError("ssl: Service Bus knows no certificates of clients (certfile)")
    return {"connection_verify": given["ca_certs"]} if given.get("ca_certs") else {}


def _connection_string(address: Address) -> tuple[str, bool]:
    """That of the library, and whether it is for an emulator, which has no management."""
    given = {name.lower(): value for name, value in parse_qsl(address.query)}
    is_emulator = given.get("usedevelopmentemulator", "").lower() == "true"
    port = f":{address.port}" if address.port else ""
    parts = [
        f"Endpoint=sb://{address.hostname or 'localhost'}{port}",
        f"SharedAccessKeyName={address.userid or ''}",
        f"SharedAccessKey={address.password or ''}",
    ]
    if is_emulator:
        parts.append("UseDevelopmentEmulator=true")
    return ";".join(parts) + ";", is_emulator
