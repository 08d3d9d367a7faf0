"""The way to a broker in this process: `memory://`, and `file:` unless the directory is shared.

`memory` and `file` are the transports, and `shared_brokers` finds their brokers by name or by path.
`model_connection` and `model_channel` call the broker's model directly. The backends extend them.
"""
