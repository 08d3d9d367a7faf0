"""AMQP 1.0 clients: Qpid Proton, rhea, and RabbitMQ's Python client, which declares its topology.

Each function runs one client against a server and checks its output.
"""

import json

from ...support.installed import require_external
from ..languages.languages import LANGUAGES, run

PROTON = """
import json, sys
from proton import Message
from proton.utils import BlockingConnection, LinkDetached

connection = BlockingConnection(sys.argv[1], timeout=60)
result = {}
sender = connection.create_sender("/queues/proton%201")
for number in range(20):
    sender.send(Message(id=number, subject="s", body={"n": number}, properties={"odd": True}))
sender.send(Message(body=b"x" * 300_000, inferred=True))
receiver = connection.create_receiver("/queues/proton%201", credit=5)
bodies = []
for number in range(21):
    message = receiver.receive()
    bodies.append(message.body)
    receiver.accept()
result["numbers"] = [body["n"] for body in bodies[:-1]]
result["size"] = len(bodies[-1])
try:
    connection.create_receiver("/queues/none")
except LinkDetached as error:
    result["refused"] = error.condition
connection.close()
print(json.dumps(result))
"""
RABBITMQ = """
import json, sys
from rabbitmq_amqp_python_client import (
    AddressHelper, AMQPMessagingHandler, Converter, Environment, ExchangeSpecification,
    ExchangeToQueueBindingSpecification, ExchangeType, Message, QuorumQueueSpecification,
)

class Done(BaseException):
    pass

class Consumer(AMQPMessagingHandler):
    def on_amqp_message(self, event):
        context = self.delivery_context
        seen.append(bytes(event.message.body).decode())
        step = {1: context.discard, 2: context.requeue}.get(len(seen), context.accept)
        step(event)
        if len(seen) == 11:
            raise Done

environment = Environment(uri=sys.argv[1])
connection = environment.connection()
connection.dial()
management = connection.management()
management.declare_exchange(ExchangeSpecification(name="e", exchange_type=ExchangeType.topic))
management.declare_queue(QuorumQueueSpecification(name="a/b"))
binding = management.bind(ExchangeToQueueBindingSpecification("e", "a/b", "k.#"))
publisher = connection.publisher(AddressHelper.exchange_address("e", "k.1"))
for number in range(10):
    publisher.publish(Message(body=Converter.string_to_bytes(str(number))))
publisher.close()
ready = management.queue_info("a/b").message_count
seen = []
consumer = connection.consumer(AddressHelper.queue_address("a/b"), message_handler=Consumer())
try:
    consumer.run()
except Done:
    pass
consumer.close()
left = management.purge_queue("a/b")
management.unbind(binding)
management.delete_queue("a/b")
management.delete_exchange("e")
management.close()
connection.close()
print(json.dumps({"ready": ready, "seen": seen, "left": left}))
"""

STREAM_AND_REPLY = """
import json, sys
from rabbitmq_amqp_python_client import (
    AddressHelper, AMQPMessagingHandler, ClassicQueueSpecification, Environment, Message,
    OffsetSpecification, StreamSpecification,
)
from rabbitmq_amqp_python_client.entities import (
    ConsumerOptions, ConsumerSettleStrategy, MessageProperties, StreamConsumerOptions,
    StreamFilterOptions,
)

class Done(BaseException):
    pass

class Consumer(AMQPMessagingHandler):
    def __init__(self, expected):
        super().__init__()
        self.expected, self.seen, self.reply_to = expected, [], None

    def on_amqp_message(self, event):
        self.seen.append(bytes(event.message.body).decode())
        self.reply_to = event.message.reply_to
        if len(self.seen) == self.expected:
            raise Done

def read(consumer):
    try:
        consumer.run()
    except Done:
        return consumer.handler.seen

def connect():
    opened = Environment(uri=sys.argv[1]).connection()
    opened.dial()
    return opened

connection, answering = connect(), connect()
management = connection.management()
management.declare_queue(StreamSpecification(name="s"))
management.declare_queue(ClassicQueueSpecification(name="q"))
publisher = connection.publisher(AddressHelper.queue_address("s"))
for number in range(10):
    subject = "odd" if number % 2 else "even"
    value = {"x-stream-filter-value": "low" if number < 3 else "high"}
    publisher.publish(Message(body=b"%d" % number, subject=subject, annotations=value))
address = AddressHelper.queue_address
result = {}
for name, count, fields in (
    ("odd", 5, {"message_properties": MessageProperties(subject="&p:od")}),
    ("low", 3, {"values": ["low"]}),
    ("sql", 1, {"sql": "p.subject = 'odd' AND p.subject LIKE 'o%'", "values": ["low", "none"]}),
):
    options = StreamConsumerOptions(
        offset_specification=OffsetSpecification.first, filter_options=StreamFilterOptions(**fields)
    )
    handler = Consumer(count)
    stream = answering.consumer(address("s"), message_handler=handler, consumer_options=options)
    result[name] = read(stream)
    stream.close()

options = ConsumerOptions(settle_strategy=ConsumerSettleStrategy.DirectReplyTo)
replies = connection.consumer(message_handler=Consumer(1), consumer_options=options)
connection.publisher(address("q")).publish(Message(body=b"ask", reply_to=replies.address))
asked = answering.consumer(address("q"), message_handler=Consumer(1))
result["asked"] = read(asked)
answering.publisher().publish(Message(body=b"answer", address=asked.handler.reply_to))
result["answered"] = read(replies)
connection.close()
answering.close()
print(json.dumps(result))
"""

MISSING_VHOST = """
import json, sys
from rabbitmq_amqp_python_client import Environment

try:
    Environment(uri=sys.argv[1] + "/missing").connection().dial()
except Exception as error:
    print(json.dumps(type(error).__name__))
"""


def python(venv, program, url, directory):
    return json.loads(run([require_external(venv, "bin/python"), "-c", program, url], directory))


def proton_publishes_and_consumes(url, directory):
    result = python("proton", PROTON, url, directory)
    assert result == {"numbers": list(range(20)), "size": 300_000, "refused": "amqp:not-found"}


def rabbitmq_client_declares_publishes_and_consumes(url, directory):
    result = python("rabbitmq-amqp", RABBITMQ, url, directory)
    assert result["ready"] == 10
    assert sorted(result["seen"]) == sorted([*map(str, range(10)), "1"])
    assert result["left"] == 0


def rabbitmq_client_filters_a_stream_and_gets_a_reply(url, directory):
    assert python("rabbitmq-amqp", STREAM_AND_REPLY, url, directory) == {
        "odd": ["1", "3", "5", "7", "9"],
        "low": ["0", "1", "2"],
        "sql": ["1"],
        "asked": ["ask"],
        "answered": ["answer"],
    }


def rabbitmq_client_raises_for_a_missing_virtual_host(url, directory):
    assert python("rabbitmq-amqp", MISSING_VHOST, url, directory) == "ConnectionException"


def rhea_publishes_and_consumes(url, directory):
    node = next(each for each in LANGUAGES if each.name == "node")
    command = node.build(directory)[0]
    assert json.loads(run([command, "amqp_1.js", url], directory)) == {
        "accepted": 20,
        "released": 1,
        "bodies": [f"body {number}" for number in range(20)],
        "refused": "amqp:not-found",
    }


CLIENTS = (
    proton_publishes_and_consumes,
    rabbitmq_client_declares_publishes_and_consumes,
    rabbitmq_client_filters_a_stream_and_gets_a_reply,
    rabbitmq_client_raises_for_a_missing_virtual_host,
    rhea_publishes_and_consumes,
)
