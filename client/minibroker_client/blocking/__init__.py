"""The layer below the blocking `Connection` and `Channel`: reconnecting, retries and publishing.

A connection's `Engine` calls back through `PublicConnection`. A channel's publisher, transactions
and queue waiter share its `BlockingChannelLifecycle`. Only `pulling` uses the public classes.
"""
