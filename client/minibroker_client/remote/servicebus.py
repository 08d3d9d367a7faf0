"""The released path of the Azure Service Bus transport, which programs may pass to `register`."""

from __future__ import annotations

from ..backends.servicebus import FEATURES, ServiceBusDriver, transport

__all__ = ["FEATURES", "ServiceBusDriver", "transport"]
