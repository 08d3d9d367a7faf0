"""The endpoints for users, permissions and user limits, and the handling of `guest`."""

from __future__ import annotations

import base64
import hashlib

import pytest

from minibroker import Broker, errors
from minibroker.management import serve

from .api_client import ApiClient

ALL = {"configure": ".*", "write": ".*", "read": ".*"}


@pytest.mark.integration
def test_guest_stays_when_the_first_user_is_added_through_the_api(api, broker, url):
    assert [each["name"] for each in api.get("/users")] == ["guest"]
    assert api("PUT", "/users/ann", {"password": "secret", "tags": "administrator"}).status == 201
    assert api("PUT", "/permissions/%2F/ann", ALL).status == 201
    assert [each["name"] for each in api.get("/users")] == ["ann", "guest"]
    assert ApiClient(url, "ann", "secret").get("/whoami")["tags"] == ["administrator"]
    assert api("DELETE", "/users/guest").status == 204
    assert api("GET", "/whoami").status == 401
    broker.connect(user="ann").close()


def test_putting_a_user_replaces_it_but_keeps_its_limits(api, broker):
    api("PUT", "/users/ann", {"password": "secret", "tags": "management"})
    assert api("PUT", "/user-limits/ann/max-connections", {"value": 2}).status == 204
    assert api("PUT", "/users/ann", {"tags": ["monitoring", "x"]}).status == 204
    user = api.get("/users/ann")
    assert (user["tags"], user["password_hash"]) == (["monitoring", "x"], "")
    assert user["limits"] == {"max-connections": 2}
    assert not broker.users.verify("ann", b"secret")
    assert api("PUT", "/users/ann", {}).reason == "tags_not_present"


def test_a_rabbitmq_password_hash_is_accepted_unchanged(api, broker):
    api("PUT", "/users/ann", {"password": "secret", "tags": ""})
    hashed = api.get("/users/ann")["password_hash"]
    api("PUT", "/users/bob", {"password_hash": hashed, "tags": ""})
    assert broker.users.verify("bob", b"secret")
    assert api("PUT", "/users/eve", {"password_hash": "?", "tags": ""}).status == 400


def test_a_user_is_shown_with_the_algorithm_of_its_hash(api):
    salt = b"salt"
    hashed = base64.b64encode(salt + hashlib.sha512(salt + b"secret").digest()).decode()
    api("PUT", "/users/ann", {"password_hash": hashed, "tags": ""})
    assert api.get("/users/ann")["hashing_algorithm"] == "rabbit_password_hashing_sha512"


def test_a_password_can_be_hashed_for_a_file(api, broker):
    hashed = api.get("/auth/hash_password/a%2Fb")["ok"]
    api("PUT", "/users/bob", {"password_hash": hashed, "tags": ""})
    assert broker.users.verify("bob", b"a/b")


def test_a_limit_of_channels_counts_all_connections_of_a_user(api, broker):
    api("PUT", "/users/ann", {"tags": ""})
    api("PUT", "/permissions/%2F/ann", ALL)
    api("PUT", "/user-limits/ann/max-channels", {"value": 2})
    first, second = broker.connect(user="ann"), broker.connect(user="ann")
    first.channel()
    second.channel()
    with pytest.raises(errors.NotAllowed, match="maximum allowed user limit"):
        second.channel()
    assert api("DELETE", "/user-limits/ann/max-channels").status == 204
    second.channel()


def test_a_negative_limit_is_shown_and_limits_nothing(api, broker):
    limits = {"max-channels": -1, "max-connections": -1}
    api("PUT", "/users/ann", {"tags": "", "limits": limits, "permissions": {"/": ALL}})
    assert api.get("/user-limits/ann") == [{"user": "ann", "value": limits}]
    broker.connect(user="ann").channel()


def test_topic_permissions_can_be_set_before_other_permissions(api, broker):
    api("PUT", "/users/ann", {"tags": ""})
    topic = {"exchange": "amq.topic", "write": "^a", "read": ".*"}
    assert api("PUT", "/topic-permissions/%2F/ann", topic).status == 201
    with pytest.raises(errors.NotAllowed):
        broker.connect(user="ann")
    api("PUT", "/permissions/%2F/ann", ALL)
    assert api.get("/topic-permissions/%2F/ann") == [{"user": "ann", "vhost": "/", **topic}]
    channel = broker.connect(user="ann").channel()
    channel.publish("amq.topic", "a", b"")
    with pytest.raises(errors.AccessRefused):
        channel.publish("amq.topic", "b", b"")
    assert api("DELETE", "/topic-permissions/%2F/ann/amq.topic").status == 204
    assert api("GET", "/topic-permissions/%2F/ann").status == 404


@pytest.mark.integration
def test_changes_made_through_the_api_survive_a_restart(tmp_path):
    with Broker(data=tmp_path) as broker:
        api = ApiClient(serve(broker, "127.0.0.1", 0).url)
        api("PUT", "/users/ann", {"password": "secret", "tags": "a"})
        api("PUT", "/user-limits/ann/max-channels", {"value": 2})
        api("PUT", "/topic-permissions/%2F/ann", {"exchange": "e", "write": "w", "read": "r"})
        api("PUT", "/vhosts/v", {"description": "d", "default_queue_type": "quorum"})
        api("PUT", "/vhosts/gone", {"description": "d"})
        api("DELETE", "/vhosts/gone")
        api("PUT", "/cluster-name", {"name": "c"})
        paths = ("/users", "/permissions", "/topic-permissions", "/global-parameters")
        before = [api.get(path) for path in paths]
    with Broker(data=tmp_path) as broker:
        api = ApiClient(serve(broker, "127.0.0.1", 0).url)
        assert [api.get(path) for path in paths] == before
        assert api.get("/vhosts/v")["metadata"]["default_queue_type"] == "quorum"
        assert api.get("/cluster-name") == {"name": "c"}
        assert {key[0] for key in broker._model.parameters} == {None, "v"}


def test_permissions_are_listed_on_a_broker_without_the_default_virtual_host(api):
    api("PUT", "/vhosts/shop", {})
    assert api("DELETE", "/vhosts/%2F").status == 204
    for path in ("/permissions", "/users/guest/permissions"):
        assert api.get(path) == [{"user": "guest", "vhost": "shop", **ALL}]
    assert api.get("/topic-permissions") == []


def test_a_user_can_be_created_with_limits_and_permissions(api):
    api("PUT", "/users/ann", {"tags": "", "limits": {"max-channels": 2}})
    more = {"limits": {"max-connections": 3}, "permissions": {"/": ALL}}
    assert api("PUT", "/users/ann", {"tags": "", **more}).status == 204
    assert api.get("/users/ann")["limits"] == {"max-channels": 2, "max-connections": 3}
    assert api.get("/users/ann/permissions") == [{"user": "ann", "vhost": "/", **ALL}]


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
def test_a_rejected_user_is_not_created(api, wrong):
    assert api("PUT", "/users/ann", {"tags": "", **wrong}).status == 400
    assert api("GET", "/users/ann").status == 404


def test_tags_keep_their_order(broker, api, as_user):
    broker._materialize_guest()
    tags = ["policymaker", "z", "management", "a"]
    user = as_user("ann", ",".join(tags))
    api("PUT", "/user-limits/ann/max-channels", {"value": 1})
    assert api.get("/users/ann")["tags"] == user.get("/whoami")["tags"] == tags
