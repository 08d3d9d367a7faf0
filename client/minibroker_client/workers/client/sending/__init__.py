"""Sending jobs: on the client's connection with `sender`, or in the caller's `transactions`."""
