"""The way to a broker behind a socket: `amqp://`, `minibroker://` and a shared data directory.

`amqp`, `native` and `shared_directory` are the transports, and `dialling` opens their sockets.
`protocol` is AMQP 0-9-1, without I/O. `socket_connection` runs it on a socket for the
blocking client, as `aio.shells.sockets` does for the asyncio client.
"""
