"""Moves failed messages to `QUEUE.dead`, for the worker and for the consumers of both clients.

- `keeping` decides what happens to a consumer's failed message, and publishes its copy.
- `copies` builds a dead letter, and the other copies that a worker makes.
- `description` and `headers` turn an exception and a delivery into the copy's headers.
"""
