"""A seeded property: `move`, `copy`, `requeue` and `get` account for every message."""

import random
from collections import Counter
from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.management import serve
from minibroker_client import Connection, Exchange, Producer, Queue

from ...client.backends.namespaces import KINDS
from .conftest import Command
from .test_backends import BACKENDS, BackendCommand

TYPES = [{}, {"x-queue-type": "quorum"}, {"x-max-priority": 2}]
OVERFLOWS = [{}, {"x-overflow": "reject-publish"}]
LIMITS = [{"x-max-length": 0}, {"x-max-length": 3}, {"x-max-length-bytes": 14}]
STREAMS = [{"x-queue-type": "stream"}, {"x-queue-type": "stream", "x-max-length-bytes": 14}]
SLOW = ("ministack", "azureservicebus")
TARGETS = ("first", "second")


class Scenario:
    """Two subscribers of a topic exchange, whose failed messages are in the queue `dead`."""

    def __init__(self, cli, connection, seed, is_backend):
        self.cli, self.random, self.is_backend = cli, random.Random(seed), is_backend
        self.channel = connection.channel()
        self.names = {each: f"{each}{seed}" for each in (*TARGETS, "dead", "events")}
        self.exchange = Exchange(self.names["events"], "topic")
        self.queues = {"dead": self.declare("dead", {})}
        for name in TARGETS:
            self.fail_messages(name)
        for name in TARGETS:
            if self.random.random() < 0.8:
                self.queues[name] = self.declare(name, self.target_arguments())

    def declare(self, name, arguments):
        bound = () if name == "dead" else (self.exchange, self.random.choice(["#", "a", "none"]))
        queue = Queue(self.names[name], *bound, queue_arguments=arguments)(self.channel)
        queue.declare()
        if name != "dead" and "x-dead-letter-exchange" not in arguments:
            self.publish(f"own{name[0]}", queue.name)
        return queue

    def publish(self, body, key, exchange=""):
        Producer(self.channel).publish(body.encode(), routing_key=key, exchange=exchange)

    def fail_messages(self, name):
        dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.names["dead"]}
        queue = self.declare(name, dead)
        queue.bind_to(self.exchange, "#")
        for number in range(self.random.randint(1, 4)):
            self.publish(f"{name[0]}-{number}", self.random.choice("ab"), self.exchange)
            self.channel.basic_get(queue.name).reject()
        queue.delete()

    def target_arguments(self):
        choose = self.random.choice
        if self.is_backend:
            return choose([*TYPES, {"x-message-ttl": 0}])
        limited = choose(TYPES) | choose(LIMITS) | choose(OVERFLOWS)
        return choose([choose(TYPES), limited, limited, choose(STREAMS), {"x-message-ttl": 0}])

    def contents(self):
        """Return the bodies in each queue."""
        peek = ("peek", "--count", "100")
        pages = {name: self.cli.json(*peek, each.name) for name, each in self.queues.items()}
        return {name: Counter(it["payload"] for it in pages[name]["messages"]) for name in pages}

    def command(self):
        choose, names = self.random.choice, self.names
        verb = choose(["move", "requeue", *([] if self.is_backend else ["move", "copy", "get"])])
        if verb == "get":
            return [verb, names["dead"], "--count", choose("139"), "--raw"]
        exchange = ["--exchange", names["events"], *choose([[], ["--key", choose("ab")]])]
        target = [] if verb == "requeue" else choose([[names[choose(TARGETS)]], exchange])
        return [verb, names["dead"], *target, *choose([[], ["--limit", "2"]])]


@pytest.fixture
def ends(request, capsys, tmp_path):
    """Return a command runner, and a connection to the same broker or backend."""
    with ExitStack() as stack:
        options = {"confirm_publish": False} if request.param in {"http", "directory"} else {}
        if request.param == "http":
            address = stack.enter_context(Broker())
            cli = Command(serve(address, "127.0.0.1", 0).url, capsys)
        elif request.param == "directory":
            address = stack.enter_context(Broker(data=tmp_path, fsync="never"))
            address.share()
            cli = Command(f"file:{tmp_path}", capsys)
        else:
            cli = BackendCommand(request.param, capsys)
            address, options = cli.url, cli.options
        yield cli, stack.enter_context(Connection(address, transport_options=options))


def check(cli, connection, seed, capsys):
    scenario = Scenario(cli, connection, seed, isinstance(cli, BackendCommand))
    before = scenario.contents()
    for _ in range(2):
        verb, *_ = words = scenario.command()
        flags = [f"--option={name}={it}" for name, it in getattr(cli, "options", {}).items()]
        status = main([*words, "--url", cli.url, *flags])
        output, errors = capsys.readouterr()
        after, case = scenario.contents(), (seed, words, output, errors)
        removed = before["dead"] - after["dead"]
        added = {name: after[name] - before[name] for name in after if name != "dead"}
        assert all(before[name] <= after[name] for name in added), case
        if verb == "get":
            assert Counter(output.split()) == removed, case
        else:
            assert removed.keys() == (set() if verb == "copy" else set().union(*added.values())), (
                case
            )
            assert not output or verb == "copy" or int(output.split()[0]) == removed.total(), case
            assert status or "--limit" in words or verb == "copy" or not after["dead"], case
        if verb == "requeue":
            assert all(body[0] == name[0] for name in added for body in added[name]), case
        before = after


@pytest.mark.integration
@pytest.mark.parametrize(
    ("ends", "seeds"),
    [
        ("http", range(30)),
        *(
            pytest.param("http", range(first, first + 37), marks=pytest.mark.full)
            for first in range(30, 400, 37)
        ),
        ("directory", range(5)),
        *(
            pytest.param(kind, range(3), marks=pytest.mark.full if kind in SLOW else ())
            for kind in BACKENDS
            if kind in KINDS
        ),
    ],
    indirect=["ends"],
)
def test_a_message_is_in_a_target_or_in_the_source_or_was_printed(ends, seeds, capsys):
    for seed in seeds:
        check(*ends, seed, capsys)
