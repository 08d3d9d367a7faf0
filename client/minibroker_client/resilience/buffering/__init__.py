"""Keeps publishes until the broker has confirmed them, and sends them again after a loss."""
