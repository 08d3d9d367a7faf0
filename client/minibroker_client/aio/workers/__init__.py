"""The worker and the RPC client, built on the asyncio client.

`worker` and `rpc` have the public classes, which `minibroker_client.workers` offers to blocking
programs. docs/design/client.md explains the design.

- Starting and stopping a worker: `running`, `worker_thread`, `signals` and `stop_deadlines`.
- The path of a message: `scheduling` assigns a slot, and `jobs` takes it through `crashes`,
  `execution` and `outcomes`. `handlers` and `queues` describe its handler.
- The caller's side: `calls`, `sending` and `delays`.
- Both sides: `sessions` connects, `declarations` declares, and `bodies` and `models` decode.
"""
