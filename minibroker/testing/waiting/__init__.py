"""Waiting for clients without fixed sleeps: timeouts, settling and clock synchronization."""
