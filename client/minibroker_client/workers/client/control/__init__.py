"""Listing and changing a queue's jobs. The methods in `aio` and `blocking` run `operations`."""
