"""The commands on the URL of a backend."""

from __future__ import annotations

import json
import secrets
import signal
import sys
from contextlib import closing
from io import BytesIO
from types import SimpleNamespace

import pytest

from minibroker.management import serve
from minibroker_client import Connection, Exchange, Producer, Queue, Worker
from minibroker_client.backends.core import scan
from minibroker_client.backends.postgresql import PostgresDriver
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.sqs import SQSDriver
from minibroker_client.remote.driver import DriverError, Put, Refused

from ...client.backends.namespaces import KINDS, address_of, url_of
from ...support.installed import require_module
from ...support.servers.shared import shared_server
from ...support.waiting import wait_until
from .conftest import Command

DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
BACKENDS = ("redis", "ministack", "mongodb", "postgresql", "nats", "azureservicebus")


def on(*kinds):
    return pytest.mark.parametrize("kind", [each for each in kinds if each in KINDS])


class Application:
    """The program whose queues the commands manage."""

    def __init__(self, connection):
        self.channel = connection.channel()

    def declare(self, *names, arguments=None):
        for name in names:
            Queue(name, queue_arguments=arguments)(self.channel).declare()

    def bind(self, queue, key):
        Queue(queue, Exchange("events", "topic"), key)(self.channel).declare()

    def publish(self, key, bodies, **properties):
        for body in bodies:
            Producer(self.channel).publish(body, routing_key=key, **properties)

    def dead_letter(self, queue, bodies):
        self.publish(queue, bodies)
        for _ in bodies:
            self.channel.basic_get(queue).reject()

    def drain(self, queue):
        return list(iter(lambda: self.channel.basic_get(queue, no_ack=True), None))

    def bodies(self, queue):
        """Empty a queue, and return its bodies as one sorted string."""
        return "".join(sorted(each.payload for each in self.drain(queue)))


class BackendCommand(Command):
    """Runs commands with the transport options of one namespace."""

    def __init__(self, kind, capsys):
        super().__init__(url_of(shared_server(kind)), capsys)
        self.options = {"prefix": f"t{secrets.token_hex(6)}"}

    def __call__(self, *words, status=0):
        flags = [f"--option={name}={value}" for name, value in self.options.items()]
        return super().__call__(*words, *flags, status=status)


@pytest.fixture
def cli(kind, capsys):
    return BackendCommand(kind, capsys)


@pytest.fixture
def app(cli):
    with Connection(cli.url, transport_options=cli.options) as connection:
        app = Application(connection)
        app.declare("jobs", "other")
        yield app


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(scan, "BATCH_SIZE", 2)


@pytest.fixture
def before_put(kind, monkeypatch):
    """Return a function that runs an action before, or instead of, the driver's next write."""
    driver_class = PostgresDriver if kind == "postgresql" else RedisDriver
    put = driver_class.put

    def install(action):
        def once(driver, batch):
            monkeypatch.setattr(driver_class, "put", put)
            answer = action()
            return answer if isinstance(answer, Put) else put(driver, batch)

        monkeypatch.setattr(driver_class, "put", once)

    return install


@on(*BACKENDS)
def test_queues_counts_all_priorities_and_purge_deletes_them(cli, app):
    app.declare("urgent", arguments={"x-max-priority": 1})
    app.publish("urgent", "a")
    app.publish("urgent", "b", priority=1)
    assert [line.split() for line in cli("queues", "urg")] == [
        ["name", "type", "ready", "unacked", "consumers"],
        ["urgent", "classic", "2", "?", "?", "durable"],
    ]
    assert cli("purge", "urgent") == ["purged queue urgent"]
    found = [(it["name"], it["messages_ready"], it["consumers"]) for it in cli.json("queues")]
    assert found == [("jobs", 0, None), ("other", 0, None), ("urgent", 0, None)]


@on(*BACKENDS)
def test_publish_stores_a_message_or_reports_that_it_was_dropped(cli, app):
    app.bind("jobs", "order.*")
    cli("publish", "order.new", "a", "--exchange=events", "--header=n=1", "--property=type=t")
    [found] = app.drain("jobs")
    assert (found.body, found.headers, found.properties["type"]) == (b"a", {"n": 1}, "t")
    cli("publish", "missing", "a", status=1)
    assert "queue 'missing' does not exist, so the message was dropped" in cli.errors


@on(*BACKENDS)
def test_peek_keeps_the_messages_and_says_that_it_counts_as_a_delivery(cli, app):
    app.publish("jobs", ["ann", "bob", "cy"])
    assert len(cli("peek", "jobs", "--count=2")) == 3
    assert "a peek counts as a delivery: 2 fetched" in cli.errors
    assert "1 more" in cli.errors
    page = cli.json("peek", "jobs", "--search=BOB")
    assert ([each["payload"] for each in page["messages"]], page["scanned"]) == (["bob"], 3)
    assert app.bodies("jobs") == "annbobcy"


@on(*BACKENDS)
def test_peek_does_not_take_a_message_over_its_delivery_limit(cli, app):
    app.declare("limited", arguments={"x-queue-type": "quorum", "x-delivery-limit": 1})
    app.publish("limited", "a")
    for _ in range(2):
        assert len(cli.json("peek", "limited")["messages"]) == 1
    assert "delivery limit of 1" in cli.errors
    assert app.bodies("limited") == "a"


@on(*BACKENDS)
def test_move_keeps_the_route_and_the_properties(cli, app, small_batches):
    app.bind("jobs", "order.*")
    app.publish("order.new", "abcdef", exchange="events", headers={"n": 1}, correlation_id="c")
    assert cli("move", "jobs", "other", "--limit=1") == ["1 moved"]
    assert cli.json("move", "jobs", "other") == {"count": 5, "left": []}
    assert not cli.errors
    moved = app.drain("other")
    assert sorted(each.payload for each in moved) == list("abcdef")
    for each in moved:
        assert each.delivery_info["exchange"] == "events"
        assert each.delivery_info["routing_key"] == "order.new"
        assert (each.headers, each.properties["correlation_id"]) == ({"n": 1}, "c")
    assert not app.drain("jobs")


@on(*BACKENDS)
def test_an_unroutable_message_stays_in_its_queue(cli, app):
    app.bind("other", "known")
    app.publish("jobs", "ab")
    assert cli("move", "jobs", "--exchange=events", status=1) == ["0 moved"]
    assert "2 not moved: exchange 'events' has no queue for the routing key 'jobs'" in cli.errors
    assert cli("move", "jobs", "--exchange=events", "--key=known") == ["2 moved"]
    assert app.bodies("other") == "ab"


@on(*BACKENDS)
def test_a_move_ends_although_its_messages_return(cli, app, small_batches):
    app.bind("jobs", "#")
    app.publish("jobs", "abc")
    assert cli("move", "jobs", "--exchange=events") == ["3 moved"]
    assert app.bodies("jobs") == "abc"


@on(*BACKENDS)
def test_requeue_returns_dead_letters_to_their_queues(cli, app):
    app.declare("dead")
    app.declare("first", "second", arguments=DEAD_LETTERS)
    app.publish("dead", "x")
    app.dead_letter("first", "ab")
    app.dead_letter("second", "c")
    plan = cli("requeue", "dead", "--dry-run", status=1)
    assert plan == ["3 to be requeued: 2 to first, 1 to second"]
    assert cli("requeue", "dead", "--from=second") == ["1 requeued"]
    assert cli.errors.startswith("requeueing 1 to second\n")
    assert cli("requeue", "dead", status=1) == ["2 requeued"]
    assert "1 not requeued: the message was never dead-lettered" in cli.errors
    [found] = app.drain("second")
    assert found.headers == {"x-requeued-from": "dead", "x-requeue-count": 1}
    assert (sorted(app.bodies("first")), app.bodies("dead")) == (["a", "b"], "x")


@on("sqs")
def test_publish_stops_reading_at_the_limit_of_the_backend(cli, app, monkeypatch):
    source = BytesIO(bytes(5 << 20))
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=source))
    cli("publish", "jobs", status=1)
    assert (source.tell(), "at most 1048576 bytes" in cli.errors) == (2 << 20, True)


@on("nats")
def test_requeued_messages_are_counted_and_moved_on_nats(cli, app, small_batches):
    app.publish("jobs", "abcde")
    cli("peek", "jobs", "--count=3")
    assert cli("queues", "jobs")[1].split()[2] == "2-5"
    assert cli("move", "jobs", "other") == ["5 moved"]


@on("redis")
def test_a_workers_dead_letter_can_be_inspected_and_requeued(cli, app):
    worker, attempts = Worker(cli.url, transport_options=cli.options), []

    @worker.handler("jobs", retries=0)
    def charge(order):
        attempts.append(order)
        if len(attempts) == 1:
            raise RuntimeError("card declined")

    with worker:
        app.publish("jobs", [{"id": 1}])
        wait_until(lambda: app.channel.queue_declare("jobs.dead", passive=True).message_count)
        shown = "\n".join(cli("peek", "jobs.dead", "--full"))
        assert "card declined" in shown
        assert "origin: jobs" in shown
        assert cli("requeue", "jobs.dead") == ["1 requeued"]
        wait_until(lambda: attempts == [{"id": 1}] * 2)


@on("redis")
def test_output_is_the_same_as_for_a_broker(cli, app, broker, capsys):
    reference, pages = Command(serve(broker, "127.0.0.1", 0).url, capsys), []
    for queue in ("jobs", "other"):
        reference("declare", "queue", queue)
    for run in (cli, reference):
        run("publish", "jobs", '{"id": 1}', "--header=a=[1]", "--property=timestamp=1700000000")
        moved, page = run("move", "jobs", "other"), run.json("peek", "other")
        del page["messages"][0]["number"]
        page["messages"][0].pop("ref", None)
        pages.append([moved, page, run("purge", "other"), run("peek", "other")])
    assert pages[0] == pages[1]


@on("redis")
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("move jobs jobs", "both the source and the target"),
        ("move jobs missing", "there is no queue 'missing'"),
        ("move jobs --exchange=missing", "no exchange 'missing'"),
        ("move jobs other --key=k", "only be used with an exchange"),
        ("move jobs other --limit=0", "at least 1"),
        ("purge missing", "there is no queue 'missing'"),
        ("publish jobs a --exchange=missing", "no exchange 'missing'"),
    ],
)
def test_a_rejected_command_fetches_nothing(cli, app, words, error):
    app.publish("jobs", "a")
    cli(*words.split(), status=1)
    assert error in cli.errors
    assert [each.delivery_info["redelivered"] for each in app.drain("jobs")] == [False]


@on("redis")
def test_a_message_that_the_backend_rejects_stays(cli, app, before_put):
    app.publish("jobs", "a")
    before_put(lambda: Put(refused=[Refused(0, "too large")]))
    assert cli.json("move", "jobs", "other", status=1)["left"] == [
        {"reason": "too large", "count": 1}
    ]
    assert app.bodies("jobs") == "a"


@on("redis", "postgresql")
def test_messages_stay_if_the_target_is_deleted_during_the_move(cli, app, before_put):
    app.publish("jobs", "ab")
    before_put(lambda: app.channel.queue_delete("other"))
    cli("move", "jobs", "other", status=1)
    assert "2 not moved: queue 'other' no longer exists" in cli.errors
    assert app.bodies("jobs") == "ab"


@on("redis")
def test_a_declaration_during_a_move_does_not_route_the_message_again(cli, app, before_put):
    app.publish("jobs", "a")
    before_put(lambda: app.declare("unrelated"))
    cli("move", "jobs", "other")
    assert (app.bodies("jobs"), app.bodies("other")) == ("", "a")


@on("redis")
def test_a_lost_connection_loses_no_message(cli, app, before_put):
    def fail():
        raise DriverError("connection reset")

    app.publish("jobs", "a")
    before_put(fail)
    cli("move", "jobs", "other", "--option=lease=0.2", status=2)
    assert "stopped after 0 messages" in cli.errors
    wait_until(lambda: app.bodies("jobs") == "a")


@on("redis")
@pytest.mark.parametrize(("signals", "expected"), [(1, ("cde", "ab")), (2, ("abcde", ""))])
@pytest.mark.usefixtures("small_batches")
def test_ctrl_c_stops_a_move_without_loss(cli, app, before_put, signals, expected):
    app.publish("jobs", "abcde")
    before_put(lambda: [signal.raise_signal(signal.SIGINT) for _ in range(signals)])
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs ignore it
    try:
        cli("move", "jobs", "other", status=1)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert "interrupted" in cli.errors
    assert (app.bodies("jobs"), app.bodies("other")) == expected


@on("redis")
@pytest.mark.parametrize("limit", ["MAX_HELD", "MAX_HELD_BYTES"])
def test_only_messages_that_stay_count_toward_the_memory_limit(
    cli, app, small_batches, monkeypatch, limit
):
    monkeypatch.setattr(scan, limit, 2)
    app.publish("jobs", "abcde")
    cli("requeue", "jobs", "--from=other", status=1)
    assert "3 not requeued: not reached behind the 2 messages that stay" in cli.errors
    assert cli("move", "jobs", "other") == ["5 moved"]


@on("redis")
def test_move_restarts_a_ttl_but_does_not_revive_an_expired_message(cli, app):
    cli("publish", "jobs", "a", "--property=expiration=0")
    cli("publish", "jobs", "b", "--property=expiration=3600000")
    assert cli("move", "jobs", "other") == ["1 moved"]
    assert "1 dead-lettered or dropped" in cli.errors
    assert cli.json("peek", "other")["messages"][0]["expires_in"] > 0


@on("redis")
def test_publish_to_a_delayed_exchange_reports_whether_a_queue_has_the_message(cli, app):
    later = Exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    Queue("jobs", later, "known")(app.channel).declare()
    cli("publish", "known", "a", "--exchange=later", "--header=x-delay=1")
    cli("publish", "unknown", "b", "--exchange=later", "--header=x-delay=1", status=1)
    wait_until(lambda: app.drain("jobs"))


@on("ministack")
def test_a_fifo_queue_does_not_drop_a_message_that_is_moved_back(cli, app):
    app.declare("a.fifo")
    app.publish("a.fifo", "a", message_id=secrets.token_hex())
    cli("move", "a.fifo", "other")
    cli("move", "other", "a.fifo")
    assert app.bodies("a.fifo") == "a"


@on("ministack", "azureservicebus")
def test_queues_are_found_by_name_without_stored_declarations(cli, app):
    cli.options = {**cli.options, "create": "false"}
    cli("queues", status=1)
    cli("publish", "jobs", "a", "--property=content_type=text/plain")
    assert cli("move", "jobs", "other") == ["1 moved"]
    assert len(app.drain("other")) == 1


@on("ministack")
def test_predefined_queues_are_listed(cli, app):
    app.publish("jobs", "a")
    with closing(SQSDriver(address_of(cli.url, cli.options))) as driver:
        cli.options = {"predefined_queues": json.dumps({"work": {"url": driver._url("jobs")}})}
    found = cli.json("queues", "work", "--option=region=us-east-1")
    assert [(each["name"], each["messages_ready"]) for each in found] == [("work", 1)]


@on("redis")
def test_the_queues_and_bindings_of_a_kombu_program(cli):
    kombu, options = require_module("kombu"), {"global_keyprefix": cli.options["prefix"]}
    cli.options |= {"envelope": "kombu", **options}
    with kombu.Connection(cli.url, transport_options=options) as connection:
        jobs, other, last = (connection.SimpleQueue(name) for name in ("jobs", "other", "last"))
        jobs.put({"id": 1})
        assert cli.json("peek", "jobs")["messages"][0]["payload"] == '{"id": 1}'
        cli("move", "jobs", "mistyped", status=1)
        assert cli("move", "jobs", "other") == ["1 moved"]
        other.get_nowait().requeue()
        assert other.queue.queue_declare().message_count == 1
        assert cli("move", "other", "--exchange=last", status=1) == ["0 moved"]
        assert cli("move", "other", "--exchange=last", "--key=last") == ["1 moved"]
        received = last.get_nowait()
        received.ack()
        assert received.payload == {"id": 1}
        cli("publish", "jobs", "a")
        assert jobs.queue.queue_declare().message_count == 1
        cli("purge", "jobs")
        assert "no messages" in cli("peek", "jobs")


@on("redis")
def test_the_next_url_is_tried_and_ignored_options_are_reported(cli, app, unused_address):
    cli.url = f"redis://{unused_address};{cli.url}?recover=true"
    assert len(cli.json("queues", "--option=sep=:")) == 2
    assert "'recover' has no effect" in cli.errors
    assert "'sep' is ignored without envelope" in cli.errors


@on(*BACKENDS)
def test_an_unreachable_backend_is_one_line_without_the_password(kind, capsys, unused_address):
    shared_server(kind)  # skips the test if the backend's library is missing
    scheme = "sqs" if kind == "ministack" else kind
    query = "?UseDevelopmentEmulator=true" if kind == "azureservicebus" else ""
    cli = Command(f"{scheme}://user:hidden@{unused_address}/{query}", capsys)
    assert not cli("queues", "--option=connect_timeout=0.2", status=2)
    assert len(cli.errors.splitlines()) == 1
    assert "the connection to the backend failed" in cli.errors
    assert "hidden" not in cli.errors


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("status", "the commands for a backend are queues, peek"),
        ("cancel a b", "and on PostgreSQL jobs, delayed"),
        ("purge a --waiting", "requires MiniBroker or PostgreSQL"),
        ("copy a b", "the commands for a backend are queues, peek"),
        ("definitions export", "the commands for a backend are queues, peek"),
        ("peek a --after=0", "--after is not supported on a backend"),
        ("peek a --unacked", "--unacked is not supported"),
        ("peek a --exchange", "--exchange is not supported"),
        ("requeue a --number=1", "--number is not supported"),
        ("purge a --vhost=shop", "--vhost is not supported"),
        ("purge a --option=prefx=shop", "did you mean 'prefix'"),
        ("purge a --option=region=eu", "redis:// has no transport option 'region'"),
        ("purge a --option=priority_steps=3", "requires a JSON object or list"),
        ("queues", 'pip install "redis>='),
    ],
)
def test_usage_errors(words, error, capsys, monkeypatch, unused_address):
    monkeypatch.setitem(sys.modules, "redis", None)
    cli = Command(f"redis://user:hidden@{unused_address}", capsys)
    cli(*words.split(), status=2)
    assert error in cli.errors
    assert "hidden" not in cli.errors


def test_transport_options_are_rejected_for_a_broker(capsys, unused_address):
    cli = Command(f"http://{unused_address}", capsys)
    cli("purge", "jobs", "--option=prefix=shop", status=2)
    assert "requires the URL of a backend" in cli.errors
