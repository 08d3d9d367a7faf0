"""Connection URLs, cloning, and retrying calls with `ensure` and `autoretry`."""

from __future__ import annotations

import copy
import pickle
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Channel, Connection, Consumer, Producer, Queue, pools
from minibroker_client.connection import is_connection
from minibroker_client.exceptions import (
    MessageNacked,
    NotFound,
    OperationalError,
    RecoverableConnectionError,
    ResourceLocked,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker


class Revivable:
    """A revivable object that raises the given errors in order and records its new channels."""

    def __init__(self, *errors: BaseException) -> None:
        self.errors = list(errors)
        self.channels: list[Channel] = []

    def revive(self, channel: Channel) -> None:
        self.channels.append(channel)

    def call(self, result: str, suffix: str = "") -> str:
        """Return the joined arguments."""
        if self.errors:
            raise self.errors.pop(0)
        return result + suffix


def test_a_named_broker_is_shared_and_closes_with_its_last_connection() -> None:
    with Connection("memory://shared") as one:
        Queue("q")(one).declare()
        with Connection("memory://shared") as two, Connection("memory://other") as other:
            Queue("q")(two).queue_declare(passive=True)
            with pytest.raises(NotFound):
                Queue("q")(other).queue_declare(passive=True)
    with Connection("memory://shared") as again, pytest.raises(NotFound):
        Queue("q")(again).queue_declare(passive=True)


def test_a_broker_object_is_used_and_left_open(broker: Broker) -> None:
    with Connection(broker) as one, Connection(broker) as two:
        Queue("q")(one).declare()
        Queue("q")(two).queue_declare(passive=True)
    assert not broker.closed


def test_the_path_of_the_url_is_the_virtual_host(broker: Broker) -> None:
    broker.add_vhost("v")
    with Connection(broker, virtual_host="v") as connection:
        Queue("q")(connection).declare()
    with Connection(broker) as connection, pytest.raises(NotFound):
        Queue("q")(connection).queue_declare(passive=True)
    assert Connection("memory://a/v").parameters.virtual_host == "v"
    assert Connection("memory://a").parameters.virtual_host == "/"
    assert Connection(None, transport="memory").as_uri() == "memory:////"


def test_a_url_with_an_unknown_scheme_is_rejected() -> None:
    for url in ("gopher://x", "kafka://x"):
        with pytest.raises(ValueError, match="memory://"):
            Connection(url)
    assert Connection("name", transport="memory").as_uri() == "memory://name//"


def test_a_url_hides_its_password() -> None:
    connection = Connection("memory://me:secret@a/v")
    assert connection.as_uri() == "memory://me:**@a/v"
    assert connection.as_uri(include_password=True) == "memory://me:secret@a/v"
    assert "secret" not in repr(connection)


def test_a_clone_connects_to_the_same_broker(broker: Broker) -> None:
    with Connection(broker, transport_options={"confirm_publish": True}) as one:
        two = one.clone()
        assert two.identity() == one.identity()
        assert not two.connected
        assert two.info() == one.info()
        assert one.clone(transport_options={}).identity() != one.identity()


class Audited(Connection):
    def __init__(self, hostname, auditor="", **kwargs):
        super().__init__(hostname.strip(), **kwargs)
        self.auditor = auditor

    def settings(self):
        return {**super().settings(), "auditor": self.auditor}


@pytest.mark.parametrize(
    "duplicate",
    [
        Connection.clone,
        lambda it: it.clone(hostname="redis://h?lease=5"),
        copy.copy,
        lambda it: pickle.loads(pickle.dumps(it)),
        lambda it: it.Pool(1).acquire(),
    ],
    ids=["clone", "clone with a URL", "copy", "pickle", "pool"],
)
def test_a_copy_of_a_connection_keeps_its_subclass(duplicate):
    other = duplicate(Audited("redis://h?lease=5", "me"))
    assert (type(other), other.auditor, other.parameters.query) == (Audited, "me", "lease=5")


def test_a_subclass_does_not_share_a_pool_with_plain_connections():
    group = pools.Connections(limit=1)
    for kind in (Audited, Connection):
        with group[kind("memory://")].acquire() as pooled:
            assert type(pooled) is kind


def test_a_subclass_that_cannot_be_copied_gets_advice():
    class Renamed(Connection):
        def __init__(self, url="memory://", **kwargs):
            super().__init__(url, **kwargs)

    with pytest.raises(TypeError, match=r"Renamed\(\*\*connection.settings\(\)\)"):
        Renamed().clone()


def test_an_unpickled_connection_is_not_connected() -> None:
    with Connection("memory://a;memory://b", userid="me", heartbeat=3) as connection:
        connection.connect()
        copy = pickle.loads(pickle.dumps(connection))
    assert copy.info() == connection.info()
    assert not copy.connected


def test_a_connection_creates_producers_and_consumers(connection: Connection) -> None:
    channel = connection.channel()
    assert isinstance(connection.Producer(), Producer)
    assert connection.Producer(channel, routing_key="k").channel is channel
    assert connection.Consumer(Queue("q")).channel is connection.default_channel
    assert isinstance(connection.Consumer([Queue("q")], channel), Consumer)
    assert connection.Pool(3).limit == 3
    assert connection.ChannelPool(2).limit == 2
    simple, buffer = connection.SimpleQueue("s"), connection.SimpleBuffer("b", channel=channel)
    assert simple.channel is connection.default_channel
    assert buffer.channel is channel


def test_a_connection_lists_connection_and_channel_errors(connection: Connection) -> None:
    with pytest.raises(connection.channel_errors):
        connection.default_channel.get("nowhere")
    with pytest.raises(connection.connection_errors):
        connection.drain_events(timeout=0)


def test_a_connection_reports_its_transports_capabilities(connection: Connection) -> None:
    assert connection.supports_exchange_type("topic")
    assert not connection.supports_exchange_type("x-random")
    assert connection.capabilities.confirms
    assert not connection.capabilities.heartbeats


def test_is_connection_distinguishes_connections_from_channels(connection: Connection) -> None:
    assert is_connection(connection)
    assert not is_connection(connection.channel())


def test_a_default_channel_can_be_replaced(connection: Connection) -> None:
    first, second = connection.default_channel, connection.channel()
    connection.revive(second)
    assert connection.default_channel is second
    assert first.closed
    connection.revive(second)
    assert not second.closed


def test_an_error_while_closing_a_channel_is_ignored(connection: Connection) -> None:
    class Broken:
        def close(self) -> None:
            raise RecoverableConnectionError("gone")

    connection.maybe_close_channel(Broken())


# -- retried calls


def ensured(connection: Connection, obj: Revivable, **policy: Any) -> Callable[..., Any]:
    connection.sleep = lambda _: None
    return connection.ensure(obj, obj.call, **policy)


def test_a_call_that_does_not_fail_is_made_once(connection: Connection) -> None:
    obj = Revivable()
    call = ensured(connection, obj)
    assert call("a", suffix="b") == "ab"
    assert obj.channels == []
    assert (call.__name__, call.__doc__) == ("call(ensured)", "Return the joined arguments.")


@pytest.mark.semantics(128)
def test_after_a_lost_connection_a_call_is_tried_with_a_new_channel(
    connection: Connection,
) -> None:
    obj = Revivable(RecoverableConnectionError("lost"), ConnectionResetError("reset"))
    reported: list[tuple[BaseException, float]] = []
    revived: list[Channel] = []
    connection.connect()
    connection.close()
    call = ensured(
        connection, obj, errback=lambda *args: reported.append(args), on_revive=revived.append
    )
    assert call("a") == "a"
    assert [str(error) for error, _ in reported] == ["lost", "reset"]
    assert obj.channels == revived
    assert obj.channels[-1] is connection.default_channel


def test_a_closed_channel_does_not_drop_the_connection(connection: Connection) -> None:
    channel = connection.default_channel
    channel.close()
    obj = Revivable(RecoverableConnectionError("the channel is closed"))
    link = connection._engine.lifecycle.transport
    assert ensured(connection, obj)("a") == "a"
    assert connection._engine.lifecycle.transport is link
    assert obj.channels == [connection.default_channel]


@pytest.mark.semantics(128)
def test_a_recoverable_channel_error_is_retried_after_a_delay(
    connection: Connection,
) -> None:
    obj = Revivable(ResourceLocked("q"), MessageNacked("full"))
    slept: list[float] = []
    reported: list[float] = []
    call = connection.ensure(
        obj,
        obj.call,
        lambda _, wait: reported.append(wait),
        interval_start=1,
        interval_step=2,
        interval_max=9,
    )
    connection.sleep = slept.append
    assert call("a") == "a"
    assert slept == reported == [1, 3]


def test_without_an_errback_channel_errors_are_tried_again_quietly(
    connection: Connection,
) -> None:
    assert ensured(connection, Revivable(ResourceLocked("q")))("a") == "a"


def test_exhausted_retries_raise_operational_error(connection: Connection) -> None:
    obj = Revivable(*[RecoverableConnectionError("lost")] * 3)
    with pytest.raises(OperationalError, match="lost"):
        ensured(connection, obj, max_retries=2)("a")
    assert obj.errors == []


@pytest.mark.parametrize("error", [RecoverableConnectionError("lost"), ResourceLocked("q")])
def test_an_errback_that_raises_ends_the_attempts(connection: Connection, error: Exception) -> None:
    def stop(error: BaseException, _: float) -> None:
        raise error

    obj = Revivable(error, error)
    with pytest.raises(type(error)) as raised:
        ensured(connection, obj, errback=stop)("a")
    assert raised.value is error
    assert obj.errors == [error]


def test_retry_errors_are_retried_and_finally_raised_unwrapped(connection: Connection) -> None:
    assert ensured(connection, Revivable(KeyError("k")), retry_errors=(KeyError,))("a") == "a"
    with pytest.raises(KeyError):
        ensured(connection, Revivable(KeyError("k")), retry_errors=(KeyError,), max_retries=0)("a")


def test_other_errors_are_raised_at_once(connection: Connection) -> None:
    for error in (NotFound("q"), ZeroDivisionError()):
        with pytest.raises(type(error)):
            ensured(connection, Revivable(error))("a")


def test_autoretry_gives_the_call_a_channel(connection: Connection) -> None:
    failures = [RecoverableConnectionError("lost")]

    def call(result: str, channel: Channel) -> tuple[str, Channel]:
        if failures:
            raise failures.pop()
        return result, channel

    (result, used), channel = connection.autoretry(call)("a")
    assert result == "a"
    assert used is channel is connection.default_channel
    own = connection.channel()
    assert connection.autoretry(call, own)("a") == (("a", own), own)
    failures.append(RecoverableConnectionError("lost"))
    own.close()
    assert connection.autoretry(call, own)("a")[1] is connection.default_channel


def pickled(connection: Connection) -> Connection:
    return pickle.loads(pickle.dumps(connection))


@pytest.mark.parametrize("copy", [Connection.clone, pickled])
def test_a_copy_keeps_the_urls_driver_query(copy: Any) -> None:
    connection = Connection("mongodb://me:secret@a:1,b:2/db?replicaSet=one&authSource=admin")
    assert copy(connection).parameters == connection.parameters


@pytest.mark.parametrize("copy", [Connection.clone, pickled])
def test_a_copy_fails_over_as_the_original_does(copy: Any) -> None:
    connection = Connection("amqp://me:secret@a:1/v;amqp://b", userid="given")
    twin = copy(connection)
    for _ in range(3):
        assert twin.parameters == connection.parameters
        connection.maybe_switch_next()
        twin.maybe_switch_next()


def test_clone_arguments_also_apply_to_alternates() -> None:
    twin = Connection("amqp://me@a;amqp://b").clone(userid="other")
    twin.switch("amqp://b")
    assert twin.userid == "other"
