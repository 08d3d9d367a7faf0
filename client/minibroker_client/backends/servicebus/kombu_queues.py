"""The Service Bus queues that Kombu programs have created."""

from __future__ import annotations

from ...transport.base import Address
from ..kombu.envelope import uses_kombu_envelope
from ..kombu.peers import KombuPeers
from .messages import kombu_queue_name
from .namespace import Namespace


class KombuQueues(KombuPeers):
    """Finds queues by their Kombu names. Each Kombu process has its own bindings."""

    def __init__(self, namespace: Namespace, address: Address) -> None:
        self._namespace = namespace
        self._kombu_prefix = str(address.options.get("queue_name_prefix", namespace.prefix))
        self.uses_envelope = uses_kombu_envelope(address.options)

    def find(self, queue: str) -> bool | None:
        """Return whether a queue exists, or `None` with neither Send nor Listen rights."""
        exists = self._namespace.sender(queue).can_open()
        return self._namespace.receiver(queue).can_open() if exists is None else exists

    def has_queue(self, queue: str) -> bool:
        """Return whether the queue may exist. If access is denied, the operation reports that."""
        return self.find(queue) is not False

    def has_unread_backlog(self, queue: str) -> bool:
        """Return whether Kombu maps the name to a different queue, which has messages."""
        namespace, name = self._namespace, kombu_queue_name(queue, self._kombu_prefix)
        if namespace.admin is None or name == namespace.name(queue):
            return False
        try:
            return bool(namespace.admin.get_queue_runtime_properties(name).active_message_count)
        except namespace.azure.core.AzureError:
            return False
