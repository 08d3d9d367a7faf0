"""Previews of policies, imports and settings without effect, compared with the real outcome."""

import pytest

from minibroker import Broker, Properties
from minibroker.management.definitions import import_definitions
from minibroker.model.policy import Policy, PolicySet
from minibroker.model.policy_preview import preview_policies
from minibroker.model.queues.body_sizes import ready_sizes

QUORUM, STREAM = {"x-queue-type": "quorum"}, {"x-queue-type": "stream"}
AT_LEAST_ONCE = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}


def fill(broker, name, arguments=None, sizes=range(10)):
    channel = broker.connect().channel()
    channel.declare_queue(name, durable=True, arguments=arguments)
    for size in sizes:
        channel.publish("", name, b"x" * size, Properties(priority=size % 2, delivery_mode=2))
    return broker.vhosts["/"].queues[name]


def losses(broker, definition):
    proposed = PolicySet(broker.profile)
    proposed.set(policy := Policy("p", "", definition))
    (queue,) = preview_policies(broker.vhosts["/"], proposed, policy)
    return queue.losses


@pytest.mark.parametrize(
    ("arguments", "definition", "expected"),
    [
        ({}, {"max-length": 10}, ""),
        ({}, {"max-length": 2}, "drops 8"),
        ({}, {"max-length": 2, "overflow": "reject-publish"}, ""),
        ({}, {"max-length": 2, "dead-letter-exchange": "amq.fanout"}, "dead-letters 8"),
        ({}, {"max-length": 2, "dead-letter-exchange": "missing"}, "drops 8"),
        ({}, {"max-length": 5, "max-length-bytes": 17}, "drops 8"),
        ({"x-overflow": "drop-head"}, {"max-length": 2, "overflow": "reject-publish"}, "drops 8"),
        ({"x-max-priority": 1}, {"max-length-bytes": 20}, "drops 5"),
        (QUORUM, {"max-length": 2, "overflow": "reject-publish-dlx"}, "drops 8"),
        (STREAM, {"max-length-bytes": 0}, "drops about 9"),
        (STREAM, {"max-age": "1s"}, "drops 10"),
        (STREAM, {"max-age": "2s"}, ""),
    ],
)
def test_a_preview_predicts_the_immediate_loss(broker, clock, arguments, definition, expected):
    queue = fill(broker, "q", arguments)
    clock.advance(1)
    found = losses(broker, definition)
    assert found == ([f"{expected} of its 10 messages immediately"] if expected else [])
    assert queue.message_count == 10
    broker.set_policy("p", "", definition)
    assert 10 - queue.message_count == int(expected.rpartition(" ")[2] or 0)


def test_a_preview_names_only_the_time_limits_that_get_lower(broker):
    fill(broker, "q", {"x-message-ttl": 5000})
    assert losses(broker, {"message-ttl": 9000}) == []
    ttl, expiry = losses(broker, {"message-ttl": 1000, "expires": 2000})
    assert ttl.startswith("drops new messages after 1,000 ms")
    assert expiry == "is deleted with its 10 messages if it is unused for 2,000 ms"


def test_a_preview_counts_held_dead_letters(broker):
    definition = {"dead-letter-exchange": "missing", "message-ttl": 0}
    broker.set_policy("p", "", definition | AT_LEAST_ONCE)
    assert fill(broker, "q", QUORUM).held_count == 10
    assert losses(broker, definition) == ["drops its held dead letters (10) immediately"]


def test_a_byte_limit_is_previewed_for_a_paged_backlog(tmp_path):
    with Broker(data=tmp_path) as broker:
        queue = fill(broker, "q", sizes=[10] * 4000)
        broker.write_out()
        with queue.vhost.lock:
            while queue.page_out(1 << 60):
                pass
            assert ready_sizes(queue.ready).paged_out_count
        (loss,) = losses(broker, {"max-length-bytes": 15_010})
        assert loss == "drops about 2,499 of its 4,000 messages immediately"


def test_a_byte_limit_is_estimated_for_a_very_long_queue(broker, monkeypatch):
    monkeypatch.setattr("minibroker.model.policy_preview.MAX_SPANS", 100)
    fill(broker, "q", sizes=[10] * 1000)
    (loss,) = losses(broker, {"max-length-bytes": 50})
    assert loss == "drops about 995 of its 1,000 messages immediately"


def test_the_api_previews_priorities_and_the_policy_that_takes_over(broker, api):
    broker.set_policy("wide", "^a", {"max-length": 20}, priority=1)
    broker.set_policy("low", "^a", {"max-length": 3})
    queues = [fill(broker, name) for name in ("a", "b", "other")]
    new = {"pattern": "^[ab]", "definition": {"max-length": 9}}
    assert api("PUT", "/policies-preview/%2F/new", new).json["queues"] == [
        {"name": "a", "policy": "wide", "losses": []},
        {"name": "b", "policy": "new", "losses": ["drops 1 of its 10 messages immediately"]},
    ]
    assert api("DELETE", "/policies-preview/%2F/wide").json["queues"] == [
        {"name": "a", "policy": "low", "losses": ["drops 7 of its 10 messages immediately"]}
    ]
    assert api("DELETE", "/policies-preview/%2F/new").status == 404
    assert api("PUT", "/policies-preview/%2F/new", new | {"pattern": "("}).status == 400
    assert [each.message_count for each in queues] == [10, 10, 10]


def test_an_import_reports_old_and_new_values_but_no_secrets(broker):
    fill(broker, "q")
    broker.add_user("ann", "administrator", password="old")
    broker.set_parameter("mine", "n", "old secret")
    definitions = {
        "users": [{"name": "ann", "tags": "management", "password": "new"}],
        "parameters": [{"vhost": "/", "component": "mine", "name": "n", "value": "new secret"}],
        "policies": [{"vhost": "/", "name": "p", "pattern": "q", "definition": {"max-length": 2}}],
    }
    changes = import_definitions(broker, definitions, dry_run=True)
    assert changes.changed == [
        'user \'ann\': password_hash is replaced; tags from ["administrator"] to ["management"]',
        "mine 'n' in vhost '/': value is replaced",
    ]
    assert list(changes.lines())[-2:] == [
        "warning: queue 'q' in vhost '/' drops 8 of its 10 messages immediately",
        "warning: no administrator with a password remains",
    ]


def test_arguments_tags_and_names_without_effect_are_reported(api):
    def warnings(**settings):
        return api("POST", "/inactive-settings-preview", settings).json

    fine = {"name": "ann", "tags": "monitoring, impersonator"}
    assert warnings(queue_arguments=QUORUM | {"x-message-ttl": 1}, user=fine) == []
    expected = {
        "message-ttl": "did you mean 'x-message-ttl'?",
        "x-mesage-ttl": "did you mean 'x-message-ttl'?",
        "x-queue-mode": "only stores it",
        "x-delayed-retry-min": "rabbitmq-3.10 does not support it",
    }
    found = warnings(queue_arguments=dict.fromkeys(expected, 1))
    assert all(map(str.endswith, found, expected.values(), strict=True)), found
    name, tag = warnings(user={"name": "a:b", "tags": ["admin"]})
    assert name.startswith("user 'a:b' cannot log in")
    assert tag.startswith("tag 'admin' has no effect (choose from management,")
