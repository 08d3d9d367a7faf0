"""The job client. `aio` and `blocking` have the public classes.

Both use `sending` to send jobs, `control` to list and change them, and `rpc` to call handlers.
These make `requests`, which `connections` performs in an event loop or in the caller's thread.
"""
