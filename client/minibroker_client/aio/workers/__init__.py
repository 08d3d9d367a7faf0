"""The worker and the RPC client, built on the asyncio client.

`worker` and `rpc` have the public classes, which `minibroker_client.workers` offers to blocking
programs. `running` handles the messages of a started worker, with the queues of `handlers`, the
messages of `outcomes` and the thread pool of `threads`. `sessions` connects and reconnects, and
`bodies` decodes. docs/design/client.md explains the design.
"""
