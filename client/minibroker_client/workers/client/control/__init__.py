"""Listing, counting, cancelling, retrying and deleting a queue's jobs."""
