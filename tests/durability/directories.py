"""Creating and inspecting closed data directories with the queue `jobs`."""

from contextlib import closing, suppress

from minibroker import Broker, Properties

from .applications import EmbeddedBroker


def prepare(directory, count, size=0):
    """Create a closed directory with the messages from 0 up to `count`."""
    with Broker(data=directory, fsync="never") as broker:
        channel, persistent = broker.connect().channel(), Properties(delivery_mode=2)
        channel.declare_queue("jobs", durable=True)
        for number in range(count):
            channel.publish("", "jobs", (b"%d" % number).ljust(size), persistent)
    return list(range(count))


def stored(directory):
    with closing(EmbeddedBroker(directory)) as application:
        return application.take_all()


def sizes(directory):
    found = {}
    for file in directory.iterdir():
        with suppress(FileNotFoundError):
            found[file.name] = file.stat().st_size
    return found


def contents(directory):
    return {each.name: each.read_bytes() for each in directory.iterdir()}
