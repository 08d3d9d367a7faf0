"""One blocking interface to both clients and the job client, for the probes of the options."""

from contextlib import closing, suppress
from inspect import isawaitable

from minibroker.common.loop_thread import LoopThread
from minibroker_client import Connection, JobClient, Queue, aio

from ...support.waiting import TIMEOUT


class BlockingClient:
    def __init__(self, stack, url, options):
        self.connection = stack.enter_context(Connection(url, transport_options=options)).connect()

    @property
    def transport(self):
        return self.connection._engine.transport_connection

    @property
    def backend(self):
        return self.transport.backend

    def run(self, function, *arguments, **keywords):
        """Call a method of the connection, or of one of its channels or messages."""
        return function(*arguments, **keywords)

    def on_channel(self, method, *arguments, **keywords):
        """Call a method that the channels of both clients have."""
        channel = self.run(self.connection.channel)
        return self.run(getattr(channel, method), *arguments, **keywords)

    def count(self, queue="q"):
        return self.on_channel("declare_queue", queue, passive=True).message_count

    def publish(self, body="body", queue="q", **properties):
        producer = self.connection.Producer()
        producer.publish(body, routing_key=queue, declare=[Queue(queue)], **properties)
        return self

    def broadcast(self, key):
        self.connection.Producer().publish("news", key, exchange="amq.fanout")

    def dispatch_events(self):
        with suppress(TimeoutError):
            self.connection.drain_events(timeout=0)

    def close(self):
        self.connection.close()


class BridgeSource(BlockingClient):
    def __init__(self, stack, link):
        self.connection = stack.enter_context(link._source_connection()).connect()


class AsyncioClient(BlockingClient):
    def __init__(self, stack, url, options):
        self._thread = stack.enter_context(closing(LoopThread("probe")))
        self.connection = self.run(aio.connect, url, transport_options=options)
        stack.callback(self.close)

    @property
    def transport(self):
        return self.connection._shell

    @property
    def backend(self):
        return self.transport._inner.backend

    def run(self, function, *arguments, **keywords):
        async def call():
            result = function(*arguments, **keywords)
            return await result if isawaitable(result) else result

        return self._thread.call(call())

    def count(self, queue="q"):
        return self.on_channel("declare_queue", queue, passive=True).declared.message_count

    def publish(self, body="body", queue="q", **properties):
        self.on_channel("declare_queue", queue, durable=True)
        self.run(self.run(self.connection.producer).publish, body, queue, **properties)
        return self

    def broadcast(self, key):
        self.run(self.run(self.connection.producer).publish, "news", key, exchange="amq.fanout")

    def dispatch_events(self):
        """Do nothing, because the event loop is running."""

    def close(self):
        self.run(self.connection.close)


class JobsClient(AsyncioClient):
    """Publishes with `send`, and makes the other calls on the job client's own connection."""

    def __init__(self, stack, url, options):
        self._client = stack.enter_context(JobClient(url, transport_options=options))
        loop = self._client._background_loop()
        self._thread = loop._thread
        sessions = self.run(loop.connections.sender).requests._sessions
        self.run(sessions.retry, self._keep_connection, (), print)

    async def _keep_connection(self, session):
        self.connection = session.connection

    def publish(self, body="body", queue="q", timeout=TIMEOUT, **properties):
        self._client.send(Queue(queue), body, timeout=timeout, **properties)
        return self

    def close(self):
        self._client.close()


CLIENTS = {"blocking": BlockingClient, "asyncio": AsyncioClient, "jobs": JobsClient}
