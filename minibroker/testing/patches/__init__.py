"""Patches that the test kit applies to the test process: time, sockets, threads and tasks."""
