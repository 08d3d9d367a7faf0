"""The worker. `aio` and `blocking` have the public classes, and `base` registers their handlers.

`lifecycle` starts and stops the other parts. `sources` receives each job, `slots` decides when it
may start, and `runner` takes it through its handler to its ack.
"""
