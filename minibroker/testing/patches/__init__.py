"""Patches that the test kit applies to the test process: the time and connection addresses."""
