"""A changed setting takes effect or fails its link, and the backlog stays."""

import secrets
from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import QueueBind, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge

from ...support.servers.shared import rabbitmq_vhost, shared_server
from ...support.waiting import wait_until
from ..backends.namespaces import KINDS, url_of
from .conftest import BrokerEnd

NOWHERE = "amqp://127.0.0.1:1/"
"""An unreachable target. A link to it declares its source, and forwards nothing."""


def start_once(link):
    """Run a link until its source is declared, and return its health."""
    with Bridge(link) as bridge:
        wait_until(
            lambda: (it := bridge.health()[link.name]).lag is not None or it.state == "failed"
        )
        return bridge.health()[link.name]


def forward(link, count):
    with Bridge(link) as bridge:
        wait_until(lambda: bridge.health()[link.name].forwarded == count, bridge.health)


@pytest.fixture
def source(request, tmp_path):
    """Yield a source broker of the requested kind, and the settings that select it."""
    kind, options = request.param, {}
    with ExitStack() as stack:
        if kind == "rabbitmq":
            where = stack.enter_context(rabbitmq_vhost())
        elif kind in KINDS:
            where, options = url_of(shared_server(kind)), {"prefix": f"t{secrets.token_hex(6)}"}
        else:
            where = stack.enter_context(Broker(data=tmp_path / "data", fsync="never"))
            if kind != "in-process":
                where = stack.enter_context(where.listen()).url.replace("amqp", kind)
        end = BrokerEnd(where, options)
        stack.enter_context(end.connection)
        end.settings = {"source": where, "source_options": options, "routing_key": "q"}
        yield end


def sources(*kinds):
    marked = [pytest.param(each, marks=pytest.mark.integration) for each in kinds]
    return pytest.mark.parametrize("source", ["in-process", *marked], indirect=True)


@pytest.mark.sample("in-process", "minibroker", "rabbitmq", "redis")
@sources("amqp", "minibroker", "rabbitmq", *KINDS)
def test_a_removed_binding_is_unbound_and_all_others_stay(source, far, link):
    def publish(*keys):
        # A backend's client caches the bindings for a moment.
        with (end := BrokerEnd(source.where, source.settings["source_options"])).connection:
            for key in keys:
                end.publish(key.encode(), exchange="amq.topic", key=key)

    source.raw.call(QueueBind("q", "amq.topic", "application"))
    start_once(link(**source.settings, target=NOWHERE, bindings={"amq.topic": ["camera", "alarm"]}))
    publish("camera")
    start_once(link(**source.settings, target=NOWHERE, name="another link"))
    start_once(link(**source.settings, target=NOWHERE, name="new", bindings={"amq.topic": "alarm"}))
    publish("camera", "alarm", "application")
    start_once(link(**source.settings, target=NOWHERE, name="new"))
    publish("alarm", "application")
    forward(link(**source.settings), 4)
    assert sorted(far.bodies()) == [b"alarm", b"application", b"application", b"camera"]
    assert source.count() == 0


def test_links_of_one_bridge_share_the_bindings_of_their_queue(near, link):
    links = [link(name=key, target=NOWHERE, bindings={"amq.topic": key}) for key in "ab"]
    with Bridge(*links) as bridge:
        wait_until(lambda: all(each.lag == 0 for each in bridge.health().values()))
    for key in "ab":
        near.publish(b"", exchange="amq.topic", key=key)
    assert near.count() == 2


@sources("amqp", "rabbitmq")
def test_a_link_does_not_remove_the_bindings_of_a_link_that_is_running(source, far, link):
    def bound(name, key):
        return link(**source.settings, name=name, bindings={"amq.topic": key})

    with Bridge(bound("first", "a")) as bridge:
        wait_until(lambda: bridge.health()["first"].lag == 0)
        assert start_once(bound("same bindings", "a")).state != "failed"
        health = start_once(bound("second", "b"))
        assert health.state == "failed"
        assert "give both links the same bindings" in health.last_error
        source.publish(b"kept", exchange="amq.topic", key="a")
        wait_until(lambda: bridge.health()["first"].forwarded == 1)
    assert far.bodies() == [b"kept"]


@sources("amqp", "minibroker")
@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_changed_length_limit_takes_effect_and_keeps_the_backlog(source, far, link, kind):
    def capped(cap, **settings):
        arguments = {"x-queue-type": kind, "x-max-length": cap}
        return link(**source.settings, queue="spool", queue_arguments=arguments, **settings)

    start_once(capped(2, target=NOWHERE))
    source.publish(b"1", b"2", key="spool")
    start_once(capped(4, target=NOWHERE))
    source.publish(b"3", b"4", key="spool")
    lowered = start_once(capped(3))
    assert lowered.state == "failed"
    assert "would drop a part of the 4 messages" in lowered.last_error
    forward(capped(4), 4)
    assert far.bodies() == [b"1", b"2", b"3", b"4"]
    start_once(capped(1, target=NOWHERE))
    source.publish(b"5", b"6", key="spool")
    assert source.count("spool") == 1


@pytest.mark.parametrize("opened", ["data", "backup"])
def test_a_changed_limit_survives_a_restart(link, tmp_path, opened):
    with Broker(data=tmp_path / "data") as broker:
        for arguments in {"x-max-length": 1}, {"x-max-length-bytes": 9}:
            start_once(link(source=broker, queue_arguments=arguments))
        broker.snapshot(tmp_path / "backup")
    with Broker(data=tmp_path / opened) as broker, Connection(broker) as connection:
        connection.channel().declare_queue("q", durable=True, arguments=arguments)
        assert broker.vhosts["/"].queues["q"].settings.max_length is None


@pytest.mark.parametrize(
    ("declared_by_link", "changed"), [(False, "x-max-length"), (True, "x-message-ttl")]
)
@sources("rabbitmq")
def test_other_changes_fail_the_link_and_leave_the_rest_running(
    source, far, link, declared_by_link, changed
):
    arguments = {"x-max-length": 5}
    source.raw.call(QueueDeclare("spool", durable=True, arguments=arguments))
    if declared_by_link:
        start_once(link(**source.settings, queue="spool", queue_arguments=arguments))
    source.publish(b"kept", key="spool")
    broken = link(**source.settings, queue="spool", queue_arguments=arguments | {changed: 9})
    with Bridge(broken, link(**source.settings, name="healthy")) as bridge:
        wait_until(lambda: bridge.health()["up"].state == "failed")
        source.publish(b"forwarded")
        wait_until(far.count)
    assert f"inequivalent arg {changed!r}" in bridge.health()["up"].last_error
    assert source.count("spool") == 1


@sources("amqp", "minibroker", "rabbitmq")
def test_a_stream_is_refused_but_a_copy_of_its_message_is_forwarded(source, far, link):
    source.raw.call(QueueDeclare("events", durable=True, arguments={"x-queue-type": "stream"}))
    health = start_once(link(**source.settings, queue="events"))
    assert (health.state, "is a stream" in health.last_error) == ("failed", True)
    source.publish(b"copy", headers={"x-stream-offset": 7})
    forward(link(**source.settings), 1)


@pytest.mark.integration
def test_the_record_of_bindings_names_the_permission_that_it_needs(link, monkeypatch):
    monkeypatch.setattr("minibroker_client.bridge.declaring.BRIDGE_METHODS", "as on RabbitMQ")
    with Broker() as broker, broker.listen() as server:
        broker.add_user("guest", password="guest")
        broker.set_permissions("guest", "/", configure="^q$", write="^q$", read=".*")
        with Bridge(link(source=server.url, bindings={"amq.topic": "#"})) as bridge:
            wait_until(lambda: bridge.health()["up"].state == "retrying")
            assert "'q.minibroker-bindings'; grant" in bridge.health()["up"].last_error
            broker.set_permissions("guest", "/", configure="^q", write="^q", read=".*")
            wait_until(lambda: bridge.health()["up"].state == "running")
