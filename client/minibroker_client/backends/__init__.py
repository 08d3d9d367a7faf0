"""Queues stored in a backend such as Redis or SQS, with AMQP semantics on top.

A `Driver` only stores messages in the backend and leases them to consumers. Routing, prefetch,
dead-lettering, confirms and errors are implemented once for all backends, by running the broker's
model in the client process. `docs/backends/writing-a-transport.md` shows how to write a driver.
"""
