"""Publish buffering: stores messages until they are confirmed, and resends them after a reconnect.

host            the interfaces that a client provides; this package imports neither client
intake          the options, the limits and the message IDs
buffer          the blocking `Connection.buffer`, which reconnects for its messages
sending_thread  the thread that runs that buffer between the application's calls
retrying        the retry rules for stored messages
sender          publishing and resending the stored messages on a confirm channel
outcomes        what happens to a confirmed, rejected, returned or expired message
refusals        the messages that stay in an outbox for a retry
exiting         waiting for the buffers when the process exits
expiry          the remaining TTL of a stored message
dead_letters    whether the broker would dead-letter an expired message
delays          whether RabbitMQ's delayed message exchange holds a message
store           the stored messages of one connection
spool           an outbox directory and its format
offline         a stand-in channel for the time when the broker is unreachable
"""
