"""What a connection knows about an in-process broker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from minibroker.common.lazy_imports import LazyModule
from minibroker.jobs.features import FEATURES, with_job_qos

from ..transport.facts import BrokerFacts

if TYPE_CHECKING:
    from minibroker.jobs.requests import JobRequest
    from minibroker.model import jobs as model_jobs
    from minibroker.model.contents import JobResult

    from .model_connection import MemoryConnection
else:  # a server's client does not load the broker's model
    model_jobs = LazyModule("minibroker.model.jobs")

CLAIM_INTERVAL = 0.5
"""Seconds after which a blocked publish is repeated, to renew a large message's claim for space."""


class LocalFacts(BrokerFacts):
    """The state and the features of a broker in this process."""

    _inner: MemoryConnection

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        return self._inner.closed

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        return self._inner.blocked

    @property
    def is_locked_by_caller(self) -> bool:
        """Whether the calling thread holds the broker's lock."""
        lock: Any = self._inner.inner.vhost.broker.lock
        return bool(lock._is_owned())

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The RabbitMQ version that the broker imitates, and the broker's job features."""
        vhost = self._inner.inner.vhost
        features = with_job_qos(model_jobs.job_features(vhost.broker))
        return {"version": vhost.profile.version, FEATURES: features}

    @property
    def is_in_memory(self) -> bool:
        """Whether the broker has no data directory."""
        return self._inner.inner.vhost.journal is None

    @property
    def job_runner(self) -> Callable[[JobRequest, bool], JobResult | None]:
        """The function for job requests; see `BrokerFacts.job_runner`."""
        return self._inner.run_job_request

    def write_out(self) -> None:
        """Write the broker's changes to its data directory, if it has one."""
        if self._inner._write_out is not None:
            self._inner._write_out()
