"""An application that uses only the released API, so that it runs on any version of the client.

As a program, it reads pickled calls of `Peer` methods and writes each pickled result.
"""

from __future__ import annotations

import pickle
import sys
import traceback

import minibroker_client
from minibroker_client import Connection, Consumer, Producer, Queue

TIMEOUT = 60


class Peer:
    """One connection with publisher confirms."""

    def location(self):
        return minibroker_client.__file__

    def connect(self, url, options):
        self.connection = Connection(url, transport_options={"confirm_publish": True, **options})
        self.channel = self.connection.channel()
        self.unacked = []

    def close(self):
        self.connection.close()

    def call(self, method, *arguments, **keywords):
        getattr(self.channel, method)(*arguments, **keywords)

    def declare(self, queue, arguments=None, **flags):
        Queue(queue, queue_arguments=arguments, **flags)(self.channel).declare()

    def exists(self, queue):
        try:
            with self.connection.channel() as channel:
                channel.queue_declare(queue, passive=True)
        except minibroker_client.exceptions.NotFound:
            return False
        return True

    def publish(self, key, body, **properties):
        Producer(self.channel).publish(body, routing_key=key, **properties)

    def get(self, queue):
        """Lease one message and describe it, or return `None`."""
        message = self.channel.basic_get(queue)
        return message and self._hold(message)

    def subscribe(self, queue):
        self.arrived = []
        queues = [Queue(queue, no_declare=True)]
        self.consumer = Consumer(self.channel, queues, on_message=self.arrived.append)
        self.consumer.consume()

    def receive(self):
        """Wait for the consumer's next message and describe it."""
        while not self.arrived:
            self.connection.drain_events(timeout=TIMEOUT)
        return self._hold(self.arrived.pop(0))

    def cancel(self):
        self.consumer.cancel()

    def settle(self, method):
        """Call `ack`, `reject` or `requeue` on all leased messages."""
        while self.unacked:
            getattr(self.unacked.pop(0), method)()

    def _hold(self, message):
        self.unacked.append(message)
        content = {"content_type": message.content_type, "headers": message.headers}
        return _plain(
            {**message.properties, **message.delivery_info, **content, "body": message.body}
        )


def _plain(value):
    """Replace the client's own types, whose modules differ between versions."""
    if isinstance(value, dict):
        return {name: _plain(each) for name, each in value.items()}
    if isinstance(value, list):
        return [_plain(each) for each in value]
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else value


def main():
    peer = Peer()
    while sys.stdin.buffer.peek(1):
        method, arguments, keywords = pickle.load(sys.stdin.buffer)
        try:
            reply = getattr(peer, method)(*arguments, **keywords), None
        except Exception:  # noqa: BLE001 -- fails the test
            reply = None, traceback.format_exc()
        sys.stdout.buffer.write(pickle.dumps(reply))
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
