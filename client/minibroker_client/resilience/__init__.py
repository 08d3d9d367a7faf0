"""Features that the blocking client builds on `lifecycle`: retried calls and the outbox."""
