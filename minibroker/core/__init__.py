"""The broker without its network servers, which use it from the layers above.

The class is assembled from base classes, so that each job has its own file:

- `base`: `BrokerBase` has the lock, the clock and the model, runs the timers, and closes.
- `administration` and `directory` each extend `BrokerBase`, and do not use each other.
- `broker`: `CoreBroker` inherits from both, and admits connections.

`minibroker.Broker` adds the public constructor, `listen`, `serve` and `share`. `local` has the
in-process connections, and `contents` the operations on queued messages. Storage and `contents` are
imported only when they are needed.
"""
