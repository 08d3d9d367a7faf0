"""A Service Bus namespace: its queues, and the links to the queues in use.

Queues are created and deleted through the HTTPS management API. It requires a policy with the
Manage right, and emulators do not provide it. Without it, the queues must already exist, although
an emulator may create them on demand.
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
from ..shared import import_optional, tls_options
from .links import Azure, Link, Sender
from .messages import SCHEDULED, queue_name
from .receiver import Receiver

L = TypeVar("L", bound=Link)
logger = logging.getLogger(__name__)
MIN_LOCK_DURATION = 5.0
"""The shortest lock duration that the service accepts, in seconds."""
MAX_DELIVERY_COUNT = 2000
"""The service's maximum, so that `x-delivery-limit` decides when to stop redelivering."""
MAX_PEEK_COUNT = 1000
"""The maximum number of messages to count when counting requires peeking."""
UNUSED_LINK_TIMEOUT = 120.0
"""Seconds after which the links of an unused queue are closed."""
DEAD_LETTER_SUFFIX = "/$DeadLetterQueue"
IDENTITY = "DefaultAzureCredential"


class Namespace:
    """A client for one namespace. Thread-safe."""

    def __init__(
        self,
        address: Address,
        prefix: str,
        creates: bool,
        lock_seconds: float,
        map_name: Callable[[str, str], str] = queue_name,
    ) -> None:
        """Create the clients for the namespace.

        New queues get a lock duration of `lock_seconds`, or the service's minimum if that is
        longer. `map_name` returns the Service Bus name for a queue name and a prefix.
        """
        self.azure = Azure()
        self.prefix = prefix
        self._map_name = map_name
        self.lock_seconds = max(lock_seconds, MIN_LOCK_DURATION)
        self.client, self.admin = _create_clients(self.azure, address, creates)
        self._senders: dict[str, Sender] = {}
        self._receivers: dict[str, Receiver] = {}
        self._lock = threading.Lock()

    def name(self, queue: str) -> str:
        """Return the Service Bus name of a queue."""
        return self._map_name(queue, self.prefix)

    def sender(self, queue: str) -> Sender:
        """Return the cached sender for a queue."""
        get = self.client.get_queue_sender
        return self._link(self._senders, queue, Sender, partial(self._open, get, queue))

    def receiver(self, queue: str, expired: bool = False) -> Receiver:
        """Return the cached receiver for a queue, or with `expired` for its dead-letter queue."""
        options = {"sub_queue": "deadletter"} if expired else {}
        make = partial(self._open, self.client.get_queue_receiver, queue, **options)
        return self._link(self._receivers, queue + DEAD_LETTER_SUFFIX * expired, Receiver, make)

    def _open(self, get: Callable[..., Any], queue: str, **options: str) -> Any:
        # Reads only wait for data that is known to be coming. The timeout also limits writes.
        return get(self.name(queue), socket_timeout=1, **options)

    def _link(self, links: dict[str, L], queue: str, kind: type[L], make: Callable[[], Any]) -> L:
        old = []
        with self._lock:
            link = links.get(queue)
            if link is None:
                now = time.monotonic()
                # Close unused links, because each has its own connection.
                unused = [
                    name
                    for name, each in links.items()
                    if now - each.last_used > UNUSED_LINK_TIMEOUT
                ]
                old = [links.pop(name) for name in unused]
                link = links[queue] = kind(self.azure, make)
        for each in old:
            each.close()
        return link

    def create(self, queue: str, dead_letter_expired: bool = False) -> None:
        """Create a queue if permitted. For an existing queue, only apply `dead_letter_expired`."""
        if self.admin is None:
            return
        name = self.name(queue)
        core = self.azure.core
        try:
            try:
                self.admin.create_queue(
                    name,
                    lock_duration=timedelta(seconds=self.lock_seconds),
                    max_delivery_count=MAX_DELIVERY_COUNT,
                    dead_lettering_on_message_expiration=dead_letter_expired,
                )
            except core.ResourceExistsError:
                if dead_letter_expired:
                    _enable_dead_lettering(self.admin, name)
        except core.AzureError as error:
            if getattr(error, "status_code", None) not in {401, 403}:
                raise DriverError(f"Service Bus: queue {name!r}: {error}") from error
            logger.info(
                "azureservicebus:// is not permitted to create queues: they must already exist"
            )
            self.admin = None

    def delete(self, queue: str) -> bool:
        """Delete a queue. Returns `False` if the management API is not available."""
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
        """Return the number of messages that are ready or leased by any client.

        Without the Manage right, counting stops at `MAX_PEEK_COUNT`.

        Raises:
            QueueGone: The queue does not exist.
        """
        if self.admin is not None:
            properties: Any = self.azure.call(
                self.admin.get_queue_runtime_properties, self.name(queue)
            )
            return int(properties.active_message_count)
        count, first = 0, 1
        receiver = self.receiver(queue)
        while count < MAX_PEEK_COUNT and (found := receiver.peek(first, 250)):
            first = found[-1].sequence_number + 1
            count += sum(_is_active(message) for message in found)
        return count

    def close_links(self, queue: str) -> None:
        """Close the sender and receiver of a deleted queue."""
        with self._lock:
            links = [self._senders.pop(queue, None), self._receivers.pop(queue, None)]
        for link in links:
            if link is not None:
                link.close()

    def close(self) -> None:
        """Close all links and the management client."""
        with self._lock:
            links = [*self._senders.values(), *self._receivers.values()]
            self._senders, self._receivers = {}, {}
        for link in links:
            link.close()
        if self.admin is not None:
            self.admin.close()


def _enable_dead_lettering(admin: Any, name: str) -> None:
    """Configure an existing queue to dead-letter its expired messages."""
    properties = admin.get_queue(name)
    if not properties.dead_lettering_on_message_expiration:
        properties.dead_lettering_on_message_expiration = True
        admin.update_queue(properties)


def _is_active(message: Any) -> bool:
    """Return whether a peeked message is neither scheduled nor deferred."""
    if message.state.value:
        return False
    due = (message.raw_amqp_message.annotations or {}).get(SCHEDULED)
    return due is None or int(due) <= time.time() * 1000


def _create_clients(azure: Azure, address: Address, creates: bool) -> tuple[Any, Any]:
    """Create the Service Bus client and the management client (`None` if it cannot be used)."""
    settings = {
        # Retries are controlled by the MiniBroker client's options. A put must not run twice.
        "retry_total": 0,
        "try_timeout": address.connect_timeout or 10,
        **azure_tls_options(address),
    }
    management = import_optional(
        "azure.servicebus.management", "azure"
    ).ServiceBusAdministrationClient
    if address.userid == IDENTITY:
        credential = import_optional("azure.identity", "azure").DefaultAzureCredential()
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


def azure_tls_options(address: Address) -> dict[str, Any]:
    """Convert the address's TLS options to `ServiceBusClient` arguments."""
    given = tls_options(address)
    if given.get("certfile"):
        raise ValueError("ssl: Service Bus does not support client certificates (certfile)")
    return {"connection_verify": given["ca_certs"]} if given.get("ca_certs") else {}


def _connection_string(address: Address) -> tuple[str, bool]:
    """Return the connection string, and whether it is for an emulator (no management API)."""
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
