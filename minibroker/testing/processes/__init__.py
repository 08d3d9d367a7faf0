"""Runs the application under test as real processes, for `minibroker run --app` and for pytest.

`group` starts and kills a command, `readiness` waits for it, and `supervised` connects it to the
faults of a test broker. `table`, `sockets` and `windows` query the operating system.
"""
