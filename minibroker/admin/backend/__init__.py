"""The commands on a backend: Redis, SQS, MongoDB, Service Bus or NATS.

A backend has no HTTP API, so `backend_api` handles the commands' requests itself, on a client
connection from `session`. `peeking` and `moving` implement the requests that read messages.
"""
