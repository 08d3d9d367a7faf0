"""Stopping a worker: the `signals`, the `deadlines`, and the failures that a stop `causes`."""
