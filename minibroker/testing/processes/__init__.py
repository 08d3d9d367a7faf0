"""Connects an application that runs as real processes to the faults of a test broker."""
