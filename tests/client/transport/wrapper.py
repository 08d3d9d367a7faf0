"""A third-party transport as in the manual: `wrapper://NAME` delegates to `memory://NAME`."""

from minibroker_client.transport import get_transport

inner = get_transport("memory")


class Proxy:
    def __init__(self, raw):
        self._raw = raw

    def __getattr__(self, name):
        return getattr(self._raw, name)


class Channel(Proxy):
    def call(self, method):
        return self._raw.call(method)


class Connection(Proxy):
    def channel(self, listener):
        return Channel(self._raw.channel(listener))


class Transport:
    capabilities = inner.capabilities
    default_port = None

    def connect(self, address):
        return Connection(inner.connect(address))


transport = Transport()
