"""Admission of requests to the Azure Service Bus stand-in: credentials, rights and quotas.

Quoted titles are pages of the Service Bus documentation on learn.microsoft.com.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Literal

Right = Literal["Send", "Listen", "Manage"]

MANAGEMENT_COST = 10
"""The credits for a request to the REST API. Sending, receiving or peeking costs 1 per message
("Throttling operations on Azure Service Bus").
"""
TOKEN_ERRORS = {
    "wrong": "InvalidSignature: The token has an invalid signature.",
    "expired": "ExpiredToken: The token is expired.",
}


class Rejected(Exception):
    """A request that the service does not process."""

    condition = "amqp:not-allowed"
    status = 400


class Unauthorized(Rejected):
    """The key lacks a right."""

    condition = "amqp:unauthorized-access"
    status = 401


class AuthenticationFailed(Rejected):
    """The token is invalid or has expired. Condition: Azure/azure-service-bus-java#354."""

    condition = "com.microsoft:auth-failed"
    status = 401


class QuotaExceeded(Rejected):
    """The queue is full. The SDK's `ServiceBusQuotaExceededError` has this condition."""

    condition = "amqp:resource-limit-exceeded"
    status = 403


class Busy(Rejected):
    """The namespace is throttled. The SDK's `ServiceBusServerBusyError` has this condition."""

    condition = "com.microsoft:server-busy"
    status = 503


class Access:
    """The keys and the credits of a namespace.

    Args:
        credits_per_second: The Standard tier has 1,000. With 0 there is no limit.
    """

    def __init__(self, credits_per_second: int = 0) -> None:
        self.keys: dict[str, Mapping[str, Sequence[str]]] = {}
        """Each key's rights by queue, where "" is the namespace. Other keys have all rights."""
        self.credentials: dict[str, str] = {}
        """The keys that are "wrong" or "expired"."""
        self.full = ""
        """A regular expression for the names of the queues that have reached their size."""
        self.throttled: Counter[str] = Counter()
        """The number of further requests to throttle, by "OPERATION QUEUE"."""
        self.latencies: dict[str, float] = {}
        """The message store's latency in seconds, by queue name prefix, instead of the default."""
        self.requests: Counter[str] = Counter()
        """The number of requests so far, by "OPERATION QUEUE"."""
        self._credits_per_second = credits_per_second
        self._second = self._spent = 0

    def authenticate(self, key: str) -> None:
        """Raise `AuthenticationFailed` unless a key's tokens are valid."""
        if text := TOKEN_ERRORS.get(self.credentials.get(key, "")):
            raise AuthenticationFailed(text)

    def check_space(self, queue: str) -> None:
        """Raise `QuotaExceeded` if a queue is full ("Service Bus messaging exceptions")."""
        if re.fullmatch(self.full, queue):
            raise QuotaExceeded(f"The maximum entity size has been reached for {queue!r}.")

    def authorize(self, key: str, queue: str, right: Right | None) -> None:
        """Raise `Unauthorized` unless a key has a right, or with `None` any right, for a queue.

        A rule on the namespace applies to every queue, a rule on a queue also applies to its
        dead-letter queue, and Manage includes Send and Listen ("Service Bus access control with
        Shared Access Signatures").
        """
        if self.credentials.get(key) == "expired":  # also for a connection that has a token
            raise Unauthorized(TOKEN_ERRORS["expired"])
        if key not in self.keys:
            return
        rules = self.keys[key]
        rights = {*rules.get("", ()), *rules.get(queue.partition("/$")[0], ())}
        if not rights or (right and not rights & {right, "Manage"}):
            raise Unauthorized(f"Unauthorized access. {right or 'A'!r} claim(s) are required.")

    def admit(self, operation: str, queue: str, cost: int = 0) -> None:
        """Count a request and spend its credits, or raise `Busy`.

        Credits are restored each second, and a throttled request has no effect ("Throttling
        operations on Azure Service Bus"). Inferred: operations that cost nothing are throttled too.
        """
        request = f"{operation} {queue}"
        self.requests[request] += 1
        if self._second != (second := int(time.monotonic())):
            self._second, self._spent = second, 0
        if self.throttled[request] > 0 or 0 < self._credits_per_second <= self._spent:
            self.throttled[request] -= 1
            raise Busy("The entity is being throttled. Error code: 50009.")
        self.spend(cost)

    def spend(self, cost: int) -> None:
        self._spent += cost


def key_name(token: object) -> str:
    """Return the name of the key that signed a token. The signature is not checked."""
    found = re.search(r"skn=([\w.-]+)", str(token))
    return found[1] if found else ""
