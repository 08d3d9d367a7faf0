"""The `buffer` transport option for asyncio, which runs the `outbox` package in a thread.

connection    a connection that reconnects for its stored messages, and its channels
async_buffer  `Connection.buffer`: the event loop's side of the outbox
thread        the thread that owns the stored messages, and does all disk I/O
loop_host     the thread's view of the connection
loop_channel  the thread's confirm channel, whose calls run in the event loop
offline       a stand-in shell for the time when the broker is unreachable
"""
