"""The interface through which both job clients send jobs and make job requests."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from ...messages.outgoing import JobMessage, OutgoingJob
from ..requests import Requests
from ..sending.sender import JobSender

JOB_TIMEOUT_REASON = "the broker is unresponsive or busy"
SEND_TIMEOUT_REASON = "the broker is unresponsive or blocks publishers"


class Connections(ABC):
    """A client's connections in one event loop, or in the threads of one process.

    Job requests have their own connection, because a server does not read from a blocked sender's.
    """

    latest_sender: JobSender[Any] | None = None
    """The latest result of `sender`, if any. Unlike the methods, any thread may use this."""

    @abstractmethod
    def sender(self) -> JobSender[Any]:
        """Return the sender, which connects on its first use."""

    @abstractmethod
    def job_requests(self) -> Requests:
        """Return the connection for job requests, which connects on its first use."""

    async def send(self, outgoing: OutgoingJob, messages: list[JobMessage]) -> None:
        """Publish messages in order, and return once the broker has confirmed them."""
        await self.sender().send(outgoing, messages)
