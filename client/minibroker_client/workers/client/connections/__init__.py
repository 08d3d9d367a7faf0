"""A job client's connections.

`base` has the interface. `loop` implements it in an event loop, and `caller` in the caller's
thread, on `blocking_sessions`.
"""
