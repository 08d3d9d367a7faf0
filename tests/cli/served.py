"""The former names of helpers in tests/support, which other test folders still import."""

from minibroker.wire.amqp.frames import method_frame

from ..support.raw_client import RawClient
from ..support.servers.serve import ServeProcess as Served
from ..support.servers.serve import environment

__all__ = ["Client", "Served", "environment"]


class Client(RawClient):
    def __init__(self, port):
        super().__init__(port)
        self.open(1)

    def send(self, channel, method):
        self.socket.sendall(method_frame(channel, method))

    def send_method(self, channel, method):
        self.send(channel, method)
