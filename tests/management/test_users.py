"""The endpoints for users, permissions and user limits, and the handling of `guest`."""

from __future__ import annotations

import base64
import hashlib

import pytest

from minibroker import Broker, errors
from minibroker.management import serve

from .api_client import ApiClient

ALL = {"configure": ".*", "write": ".*", "read": ".*"}


def test_guest_stays_when_the_first_user_is_added_through_the_api(ask, broker, url):
    assert [each["name"] for each in ask.get("/users")] == ["guest"]
    assert ask("PUT", "/users/ann", {"password": "secret", "tags": "administrator"}).status == 201
    assert ask("PUT", "/permissions/%2F/ann", ALL).status == 201
    assert [each["name"] for each in ask.get("/users")] == ["ann", "guest"]
    assert ApiClient(url, "ann", "secret").get("/whoami")["tags"] == ["administrator"]
    assert ask("DELETE", "/users/guest").status == 204
    assert ask("GET", "/whoami").status == 401
    broker.connect(user="ann").close()


def test_putting_a_user_replaces_it_but_keeps_its_limits(ask, broker):
    ask("PUT", "/users/ann", {"password": "secret", "tags": "management"})
    assert ask("PUT", "/user-limits/ann/max-connections", {"value": 2}).status == 204
    assert ask("PUT", "/users/ann", {"tags": ["monitoring", "x"]}).status == 204
    user = ask.get("/users/ann")
    assert (user["tags"], user["password_hash"]) == (["monitoring", "x"], "")
    assert user["limits"] == {"max-connections": 2}
    assert not broker.users.verify("ann", b"secret")
    assert ask("PUT", "/users/ann", {}).reason == "tags_not_present"


def test_a_rabbitmq_password_hash_is_accepted_unchanged(ask, broker):
    ask("PUT", "/users/ann", {"password": "secret", "tags": ""})
    hashed = ask.get("/users/ann")["password_hash"]
    ask("PUT", "/users/bob", {"password_hash": hashed, "tags": ""})
    assert broker.users.verify("bob", b"secret")
    assert ask("PUT", "/users/eve", {"password_hash": "?", "tags": ""}).status == 400


def test_a_user_is_shown_with_the_algorithm_of_its_hash(ask):
    salt = b"salt"
    hashed = base64.b64encode(salt + hashlib.sha512(salt + b"secret").digest()).decode()
    ask("PUT", "/users/ann", {"password_hash": hashed, "tags": ""})
    assert ask.get("/users/ann")["hashing_algorithm"] == "rabbit_password_hashing_sha512"


def test_a_password_can_be_hashed_for_a_file(ask, broker):
    hashed = ask.get("/auth/hash_password/a%2Fb")["ok"]
    ask("PUT", "/users/bob", {"password_hash": hashed, "tags": ""})
    assert broker.users.verify("bob", b"a/b")


def test_a_limit_of_channels_counts_all_connections_of_a_user(ask, broker):
    ask("PUT", "/users/ann", {"tags": ""})
    ask("PUT", "/permissions/%2F/ann", ALL)
    ask("PUT", "/user-limits/ann/max-channels", {"value": 2})
    first, second = broker.connect(user="ann"), broker.connect(user="ann")
    first.channel()
    second.channel()
    with pytest.raises(errors.NotAllowed, match="maximum allowed user limit"):
        second.channel()
    assert ask("DELETE", "/user-limits/ann/max-channels").status == 204
    second.channel()


def test_a_negative_limit_is_shown_and_limits_nothing(ask, broker):
    limits = {"max-channels": -1, "max-connections": -1}
    ask("PUT", "/users/ann", {"tags": "", "limits": limits, "permissions": {"/": ALL}})
    assert ask.get("/user-limits/ann") == [{"user": "ann", "value": limits}]
    broker.connect(user="ann").channel()


def test_topic_permissions_can_be_set_before_other_permissions(ask, broker):
    ask("PUT", "/users/ann", {"tags": ""})
    topic = {"exchange": "amq.topic", "write": "^a", "read": ".*"}
    assert ask("PUT", "/topic-permissions/%2F/ann", topic).status == 201
    with pytest.raises(errors.NotAllowed):
        broker.connect(user="ann")
    ask("PUT", "/permissions/%2F/ann", ALL)
    assert ask.get("/topic-permissions/%2F/ann") == [{"user": "ann", "vhost": "/", **topic}]
    channel = broker.connect(user="ann").channel()
    channel.publish("amq.topic", "a", b"")
    with pytest.raises(errors.AccessRefused):
        channel.publish("amq.topic", "b", b"")
    assert ask("DELETE", "/topic-permissions/%2F/ann/amq.topic").status == 204
    assert ask("GET", "/topic-permissions/%2F/ann").status == 404


def test_only_administrators_manage_users(as_user):
    ask = as_user("ann", "monitoring policymaker")
    for path in ("/users", "/permissions", "/user-limits"):
        assert ask("GET", path).status == 401


def test_changes_made_through_the_api_survive_a_restart(tmp_path):
    with Broker(data=tmp_path) as broker:
        ask = ApiClient(serve(broker, "127.0.0.1", 0).url)
        ask("PUT", "/users/ann", {"password": "secret", "tags": "a"})
        ask("PUT", "/user-limits/ann/max-channels", {"value": 2})
        ask("PUT", "/topic-permissions/%2F/ann", {"exchange": "e", "write": "w", "read": "r"})
        ask("PUT", "/vhosts/v", {"description": "d", "default_queue_type": "quorum"})
        ask("PUT", "/vhosts/gone", {"description": "d"})
        ask("DELETE", "/vhosts/gone")
        ask("PUT", "/cluster-name", {"name": "c"})
        paths = ("/users", "/permissions", "/topic-permissions", "/global-parameters")
        before = [ask.get(path) for path in paths]
    with Broker(data=tmp_path) as broker:
        ask = ApiClient(serve(broker, "127.0.0.1", 0).url)
        assert [ask.get(path) for path in paths] == before
        assert ask.get("/vhosts/v")["metadata"]["default_queue_type"] == "quorum"
        assert ask.get("/cluster-name") == {"name": "c"}
        assert {key[0] for key in broker.model.parameters} == {None, "v"}


def test_permissions_are_listed_on_a_broker_without_the_default_virtual_host(ask):
    ask("PUT", "/vhosts/shop", {})
    assert ask("DELETE", "/vhosts/%2F").status == 204
    for path in ("/permissions", "/users/guest/permissions"):
        assert ask.get(path) == [{"user": "guest", "vhost": "shop", **ALL}]
    assert ask.get("/topic-permissions") == []


def test_a_user_can_be_created_with_limits_and_permissions(ask):
    ask("PUT", "/users/ann", {"tags": "", "limits": {"max-channels": 2}})
    more = {"limits": {"max-connections": 3}, "permissions": {"/": ALL}}
    assert ask("PUT", "/users/ann", {"tags": "", **more}).status == 204
    assert ask.get("/users/ann")["limits"] == {"max-channels": 2, "max-connections": 3}
    assert ask.get("/users/ann/permissions") == [{"user": "ann", "vhost": "/", **ALL}]


@pytest.mark.parametrize(
    "wrong",
    [
        {"password": "secret", "password_hash": ""},
        {"tags": None},
        {"limits": {"max-queues": 1}},
        {"permissions": {"none": ALL}},
        {"permissions": {"/": {"read": ".*"}}},
        {"permissions": {"/": {**ALL, "read": "("}}},
    ],
)
def test_a_rejected_user_is_not_created(ask, wrong):
    assert ask("PUT", "/users/ann", {"tags": "", **wrong}).status == 400
    assert ask("GET", "/users/ann").status == 404


def test_tags_keep_their_order(broker, ask, as_user):
    broker.materialize_guest()
    tags = ["policymaker", "z", "management", "a"]
    user = as_user("ann", ",".join(tags))
    ask("PUT", "/user-limits/ann/max-channels", {"value": 1})
    assert ask.get("/users/ann")["tags"] == user.get("/whoami")["tags"] == tags
