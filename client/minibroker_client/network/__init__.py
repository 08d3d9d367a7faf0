"""The way to a broker behind a socket: `amqp://`, `minibroker://` and a shared data directory.

`amqp`, `native` and `shared_directory` are the transports, and `dialling` opens their sockets.
`protocol` has both wire protocols, without I/O. `socket_connection` runs them on a socket for the
blocking client, as `aio.shells.sockets` does for the asyncio client.
"""
