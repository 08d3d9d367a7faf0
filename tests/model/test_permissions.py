"""Permissions, topic permissions and their error texts."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import PROFILES, Broker, Properties, TopicPermissions
from minibroker.errors import AccessRefused
from minibroker.model.access import CACHE_SIZE, UNRESTRICTED, Access, Permissions
from minibroker.model.profile import get_profile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from minibroker.model.channel import Channel
    from minibroker.model.profile import Profile
    from minibroker.wire.fields import FieldValue

OLD, NEW, NEWEST = map(get_profile, ("rabbitmq-3.10", "rabbitmq-4.2", "rabbitmq-4.3"))


def test_without_users_nothing_is_restricted() -> None:
    assert not UNRESTRICTED.restricted
    UNRESTRICTED.check("configure", "queue", "q")
    UNRESTRICTED.check("write", "exchange", "x")
    UNRESTRICTED.check("read", "queue", "q")
    UNRESTRICTED.check_passive("queue", "q")
    UNRESTRICTED.check_topic("write", "x", "key")


@pytest.mark.semantics(118)
def test_each_verb_has_a_pattern_of_its_own() -> None:
    access = Access("ann", "/", NEW, Permissions("^c", "^w", "^r"))
    assert access.restricted
    access.check("configure", "queue", "c1")
    access.check("write", "exchange", "w1")
    access.check("read", "queue", "r1")
    for verb, name in (("configure", "w1"), ("write", "r1"), ("read", "c1")):
        with pytest.raises(AccessRefused):
            access.check(verb, "queue", name)


def test_a_pattern_matches_anywhere_in_a_name() -> None:
    permissions = Permissions("job", "", ".*")
    assert permissions.allows("configure", "my-jobs")
    assert not permissions.allows("configure", "my-task")


@pytest.mark.semantics(118)
def test_an_empty_pattern_matches_nothing() -> None:
    access = Access("ann", "/", NEW, Permissions("", "", ""))
    for name in ("q", "", "amq.default"):
        with pytest.raises(AccessRefused):
            access.check("write", "exchange", name)


@pytest.mark.semantics(118)
def test_the_default_exchange_is_checked_as_amq_default() -> None:
    Access("ann", "/", NEW, Permissions("", r"^amq\.default$", "")).check("write", "exchange", "")
    with pytest.raises(AccessRefused, match=r"write access to exchange 'amq\.default' in"):
        Access("ann", "/", NEW, Permissions("", "^$|^x$", "")).check("write", "exchange", "")


def test_without_permissions_in_the_virtual_host_everything_is_denied() -> None:
    with pytest.raises(AccessRefused):
        Access("ann", "/", NEW, None).check("read", "queue", "q")


@pytest.mark.semantics(118)
@pytest.mark.parametrize(
    ("profile", "text"),
    [
        (OLD, "access to queue 'q' in vhost 'v' refused for user 'ann'"),
        (NEW, "read access to queue 'q' in vhost 'v' refused for user 'ann'"),
    ],
    ids=["3.10", "4.2"],
)
def test_newer_profiles_name_the_permission_in_the_error(profile: Profile, text: str) -> None:
    with pytest.raises(AccessRefused) as caught:
        Access("ann", "v", profile, None).check("read", "queue", "q")
    assert str(caught.value) == text


@pytest.mark.semantics(120)
def test_a_passive_declare_needs_one_of_three_permissions_in_the_newest_profile() -> None:
    for permissions in (
        Permissions("q", "", ""),
        Permissions("", "q", ""),
        Permissions("", "", "q"),
    ):
        Access("ann", "/", NEWEST, permissions).check_passive("queue", "q")
    with pytest.raises(AccessRefused, match="queue 'q'"):
        Access("ann", "/", NEWEST, Permissions("a", "b", "c")).check_passive("queue", "q")
    Access("ann", "/", NEW, Permissions("a", "b", "c")).check_passive("queue", "q")


@pytest.mark.semantics(119)
def test_topic_permissions_restrict_only_the_exchange_they_name() -> None:
    topics = [TopicPermissions("events", write="^app\\.", read="^(app|log)\\.")]
    access = Access("ann", "/", NEW, Permissions(".*", ".*", ".*"), topics)
    for _ in range(2):
        access.check_topic("write", "events", "app.started")
        access.check_topic("read", "events", "log.#")
        access.check_topic("write", "other", "anything")
    with pytest.raises(AccessRefused) as caught:
        access.check_topic("write", "events", "log.line")
    assert str(caught.value) == (
        "write access to topic 'log.line' in exchange 'events' in vhost '/' refused for user 'ann'"
    )


def test_an_empty_topic_pattern_matches_only_the_empty_routing_key() -> None:
    access = Access("ann", "/", NEW, None, [TopicPermissions("events", "", "")])
    access.check_topic("write", "events", "")
    with pytest.raises(AccessRefused):
        access.check_topic("write", "events", "a")


@pytest.mark.semantics(119)
def test_topic_patterns_expand_user_virtual_host_and_client_id_literally() -> None:
    pattern = "^{vhost}-{username}-{client_id}$"
    topics = [TopicPermissions("events", pattern, pattern)]
    access = Access("a.n", "v", NEW, None, topics, client_id="c+1")
    access.check_topic("write", "events", "v-a.n-c+1")
    with pytest.raises(AccessRefused):
        access.check_topic("write", "events", "v-axn-c+1")
    with pytest.raises(AccessRefused):
        Access("a.n", "v", NEW, None, topics).check_topic("write", "events", "v-a.n-c+1")


def test_the_cache_of_successful_checks_is_bounded() -> None:
    access = Access("ann", "/", NEW, Permissions(".*", ".*", ".*"))
    for number in range(CACHE_SIZE + 10):
        access.check("write", "exchange", f"x{number}")
    for _ in range(2):
        access.check("write", "exchange", "x0")
    assert len(access._allowed) == 11


def test_an_invalid_regular_expression_is_named_in_the_error() -> None:
    with pytest.raises(
        ValueError, match=r"write permission '\(' is not a valid regular expression"
    ):
        Permissions(".*", "(", ".*")
    with pytest.raises(
        ValueError, match=r"topic read permission '\[' is not a valid regular expression"
    ):
        TopicPermissions("x", ".*", "[")


# -- declaring and binding


def restricted_channel(
    broker: Broker,
    configure: str = "",
    write: str = "",
    read: str = "",
    topics: Iterable[TopicPermissions] = (),
) -> Channel:
    """Open a channel as the user `restricted_channel`, with only the given permissions."""
    broker.add_user("ann")
    broker.set_permissions("ann", configure=configure, write=write, read=read, topics=topics)
    return broker.connect(user="ann").channel()


def error_text(call: Callable[[], object]) -> str:
    with pytest.raises(AccessRefused) as caught:
        call()
    return str(caught.value)


@pytest.mark.semantics(118)
def test_declaring_and_deleting_need_configure(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("other")
    user = restricted_channel(broker, configure="^mine", write=".*", read=".*")
    user.declare_queue("mine")
    user.declare_exchange("mine")
    user.delete_queue("mine")
    user.delete_exchange("mine")
    for kind, call in {
        "queue": lambda: user.declare_queue("other"),
        "exchange": lambda: user.declare_exchange("other"),
    }.items():
        assert error_text(call) == (
            f"configure access to {kind} 'other' in vhost '/' refused for user 'ann'"
        )
    assert "queue 'other'" in error_text(lambda: user.delete_queue("other"))
    assert "exchange 'other'" in error_text(lambda: user.delete_exchange("other"))
    assert error_text(user.declare_queue).startswith("configure access to queue 'amq.gen-")


@pytest.mark.semantics(118)
def test_binding_needs_write_on_the_destination_and_read_on_the_source(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("x")
    user = restricted_channel(broker, write="^q$", read="^x$")
    user.bind_queue("q", "x", "k")
    user.unbind_queue("q", "x", "k")
    for bind in (user.bind_queue, user.unbind_queue):
        assert error_text(lambda: bind("q", "amq.direct", "k")) == (  # noqa: B023 -- called at once
            "read access to exchange 'amq.direct' in vhost '/' refused for user 'ann'"
        )
        assert error_text(lambda: bind("p", "x", "k")) == (  # noqa: B023 -- called at once
            "write access to queue 'p' in vhost '/' refused for user 'ann'"
        )


@pytest.mark.semantics(118)
def test_dead_letter_and_alternate_exchanges_need_read_and_write_when_declared(
    broker: Broker,
) -> None:
    user = restricted_channel(broker, configure=".*", write="^dlx$", read="^q")
    dead: dict[str, FieldValue] = {"x-dead-letter-exchange": "dlx"}
    alternate: dict[str, FieldValue] = {"alternate-exchange": "dlx"}
    user.declare_queue("q", arguments=dead)
    user.declare_exchange("qx", arguments=alternate)
    assert "read access to queue 'p'" in error_text(lambda: user.declare_queue("p", arguments=dead))
    assert "read access to exchange 'p'" in (
        error_text(lambda: user.declare_exchange("p", arguments=alternate))
    )
    other: dict[str, FieldValue] = {"x-dead-letter-exchange": ""}
    assert "write access to exchange 'amq.default'" in (
        error_text(lambda: user.declare_queue("q2", arguments=other))
    )
    assert "write access to exchange 'no'" in (
        error_text(lambda: user.declare_exchange("q3", arguments={"alternate-exchange": "no"}))
    )
    user.declare_queue("q", arguments=dead)
    assert set(broker.vhosts["/"].queues) == {"q"}


@pytest.mark.semantics(119)
@pytest.mark.parametrize("header", ["CC", "BCC"])
def test_topic_permissions_apply_to_cc_and_bcc_keys_too(broker: Broker, header: str) -> None:
    user = restricted_channel(
        broker, write=".*", topics=[TopicPermissions("amq.topic", write="^ann", read="")]
    )
    user.publish("amq.topic", "ann.1", b"", Properties(headers={header: ["ann.2"]}))
    copied = Properties(headers={header: ["ann.2", "bob.1"]})
    assert "topic 'bob.1'" in error_text(lambda: user.publish("amq.topic", "ann.1", b"", copied))


@pytest.mark.semantics(119)
def test_topic_permissions_are_checked_when_binding_to_topic_exchanges_and_unbinding(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("x")
    topics = [TopicPermissions("amq.topic", write="", read=r"^{username}\.")]
    user = restricted_channel(broker, write=".*", read=".*", topics=topics)
    user.bind_queue("q", "amq.topic", "ann.#")
    user.bind_exchange("x", "amq.topic", "ann.#")
    user.bind_queue("q", "amq.direct", "bob.1")
    user.unbind_queue("q", "amq.topic", "ann.#")
    text = (
        "read access to topic 'bob.#' in exchange 'amq.topic' in vhost '/' refused for user 'ann'"
    )
    calls: list[Callable[[], object]] = [
        lambda: user.bind_queue("q", "amq.topic", "bob.#"),
        lambda: user.unbind_queue("q", "amq.topic", "bob.#"),
        lambda: user.bind_exchange("x", "amq.topic", "bob.#"),
        lambda: user.unbind_exchange("x", "amq.topic", "bob.#"),
    ]
    for call in calls:
        assert error_text(call) == text


@pytest.mark.semantics(120)
@pytest.mark.parametrize("profile", PROFILES)
def test_a_passive_declare_needs_a_permission_from_4_3(
    make_broker: Callable[..., Broker], profile: str
) -> None:
    broker = make_broker(profile=profile)
    broker.connect().channel().declare_queue("q", durable=True)
    allowed = "^q$|^amq.direct$"
    for permissions in ((allowed, "", ""), ("", allowed, ""), ("", "", allowed)):
        user = restricted_channel(broker, *permissions)
        user.declare_queue("q", passive=True)
        user.declare_exchange("amq.direct", passive=True)
    user = restricted_channel(broker)
    calls: list[Callable[[], object]] = [
        lambda: user.declare_queue("q", passive=True),
        lambda: user.declare_exchange("amq.direct", passive=True),
    ]
    for call in calls:
        if profile == "rabbitmq-4.3":
            assert "access to" in error_text(call)
        else:
            call()


def test_a_pattern_that_takes_too_long_denies_only_that_name() -> None:
    slow, name = r"^(a|aa)+\1\d$|b1$", "a" * 200 + "b1"
    access = Access("ann", "/", NEW, Permissions(slow, "", ""), [TopicPermissions("x", slow, "")])
    with pytest.raises(AccessRefused):
        access.check("configure", "queue", name)
    with pytest.raises(AccessRefused):
        access.check_topic("write", "x", name)
    access.check("configure", "queue", "b1")
    access.check_topic("write", "x", "b1")


def test_a_client_id_that_makes_a_topic_pattern_invalid_denies() -> None:
    topic = TopicPermissions("x", "[b-{client_id}]", "")
    with pytest.raises(AccessRefused):
        Access("ann", "/", NEW, None, [topic], "a").check_topic("write", "x", "b")


def test_long_cc_keys_are_not_cached() -> None:
    access = Access("ann", "/", NEW, None, [TopicPermissions("x", ".*", "")])
    access.check_topic("write", "x", "k" * 256)
    assert not access._allowed
