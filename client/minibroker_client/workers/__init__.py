"""The worker and the job client, which are built on the asyncio client.

This package exports the blocking classes, and `minibroker_client.aio` exports the asyncio ones.
docs/design/client.md explains the design.

- Starting and stopping: `worker`, `blocking`, `running`, `signals`, `stopping`, `stop_deadlines`.
- The path of a `job`: `prefetch` asks for it, `sources` receives it, `scheduling` assigns a slot,
  and `runner` takes it through `crashes`, `execution` and `outcomes`. `failures` classifies its
  exception, and `policy` makes the decisions on the way.
- The caller's side: `sending`.
- Both sides: `sessions` connects, `subscriptions` consumes, `bodies` and `models`
  decode, and `dialects` has the differences between RabbitMQ, data directories and backends.
"""

from .blocking import Worker
from .sending.blocking_client import JobClient
from .sending.job_info import DelayedJob, JobInfo

RpcClient = JobClient
"""Another name for `JobClient`."""

__all__ = ["DelayedJob", "JobClient", "JobInfo", "RpcClient", "Worker"]
