"""Waiting for clients without sleeping: how long, for what, and how the clock waits for them."""
