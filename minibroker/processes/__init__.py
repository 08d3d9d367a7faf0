"""Starts, inspects and stops operating system processes.

`group` runs a command together with its child processes. `addresses` gives it a broker's address,
and `readiness` waits until it has connected. `table`, `sockets` and `windows` query the operating
system.
"""
