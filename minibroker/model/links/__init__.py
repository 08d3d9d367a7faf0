"""The broker's part in a bridge link that reads from one of its queues.

`arrivals` gives the queue's messages an identity and an age, `source` prepares and changes the
queue, and `status` keeps the links' reports. Source: docs/reference/amqp-extensions.md, "Bridge
sources".
"""
