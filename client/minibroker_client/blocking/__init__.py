"""The internals of the blocking client: reconnecting, retried calls, pools and pulling."""
