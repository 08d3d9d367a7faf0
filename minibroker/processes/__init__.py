"""Starts, inspects and stops operating system processes.

`group` runs a command together with its child processes, and `foreground` runs one as a shell
would. `addresses` gives it a broker's address, `readiness` waits until it has connected, and
`stopping` ends it. `signals` handles this process's own signals. `table`, `sockets` and `windows`
query the operating system.
"""
