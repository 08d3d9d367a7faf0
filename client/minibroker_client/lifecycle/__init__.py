"""The lifecycle of connections, channels and messages, shared by the blocking and asyncio clients.

This package decides what happens next and owns all of the state that the decision depends on. It
does no I/O, reads no clock and never sleeps. The two clients pass in their transport and their way
of waiting, and otherwise only read the state. See docs/design/client.md.

    connection   the connection's states
    channel      a channel's states, modes and prefetch limits
    consumers    a channel's consumers, and how they are cancelled, paused and restarted
    transaction  a channel's open transaction
    deliveries   `DeliveryBuffer`: each prefetched message is handed over or requeued
    policy       the deliberate differences between the two clients
    reconnect    the reconnect loop, its back-off and the failover strategies
    topology     the recorded declarations
    recovery     the replay of those declarations after a reconnect
    prefetching  auto-ack for pull-style APIs, which must not lose unread messages
    pulling      the rules for readers that take one message at a time
    trace_hooks  the calls through which both clients report to `tracing`
"""
