"""Users, logins and password hashes."""

from __future__ import annotations

import base64
import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.errors import AccessRefused, NotAllowed
from minibroker.model.access import UNRESTRICTED, Permissions, TopicPermissions
from minibroker.model.passwords import hash_password, is_hash, verify_password
from minibroker.model.profile import get_profile
from minibroker.model.users import Users

PROFILE = get_profile()


def test_without_users_all_access_is_allowed() -> None:
    assert Users().access("anybody", "/", PROFILE) is UNRESTRICTED


def test_once_there_are_users_unknown_ones_are_rejected() -> None:
    users = Users()
    users.add("ann")
    with pytest.raises(NotAllowed, match="access to vhost '/' refused for user 'bob'"):
        users.access("bob", "/", PROFILE)


def test_a_user_without_permissions_in_a_vhost_is_rejected_there() -> None:
    users = Users()
    users.add("ann")
    users.get("ann").permissions["mine"] = Permissions(".*", ".*", ".*")
    with pytest.raises(NotAllowed, match="access to vhost '/' refused for user 'ann'"):
        users.access("ann", "/", PROFILE)
    users.access("ann", "mine", PROFILE).check("read", "queue", "q")


def test_a_connection_gets_the_permissions_of_its_vhost() -> None:
    users = Users()
    users.add("ann")
    ann = users.get("ann")
    ann.permissions["/"] = Permissions("", "^x$", ".*")
    ann.topics["/"] = [TopicPermissions("x", "^a", ".*")]
    access = users.access("ann", "/", PROFILE)
    access.check("write", "exchange", "x")
    access.check_topic("write", "x", "a.b")
    with pytest.raises(AccessRefused):
        access.check("configure", "queue", "q")
    with pytest.raises(AccessRefused):
        access.check_topic("write", "x", "b")


def test_only_an_impersonator_may_publish_as_another_user() -> None:
    users = Users()
    users.add("ann")
    users.add("proxy", ["impersonator", "monitoring"])
    assert users.may_impersonate("proxy")
    assert not users.may_impersonate("ann")
    assert not users.may_impersonate("nobody")


def test_adding_a_user_again_changes_its_tags_and_keeps_its_permissions() -> None:
    users = Users()
    users.add("ann", ["management"], connections=3)
    ann = users.get("ann")
    ann.permissions["/"] = Permissions(".*", ".*", ".*")
    users.add("ann")
    assert users.get("ann") is ann
    assert (ann.tags, ann.max_connections) == (frozenset(), None)
    assert list(ann.permissions) == ["/"]


def test_an_unknown_user_is_named_in_the_error() -> None:
    with pytest.raises(KeyError, match="no user 'ann'"):
        Users().get("ann")


def test_without_users_only_guest_can_log_in() -> None:
    users = Users()
    assert users.verify("guest", b"guest")
    assert not users.verify("guest", b"other")
    assert not users.verify("ann", b"guest")
    assert users.exists("guest")
    assert not users.exists("ann")


def test_once_there_are_users_only_their_passwords_count() -> None:
    users = Users()
    users.add("ann")
    assert not users.verify("guest", b"guest")
    assert not users.exists("guest")
    assert not users.verify("ann", b"")
    users.get("ann").password = hash_password("secret", bytes(4))
    assert users.verify("ann", b"secret")
    assert not users.verify("ann", b"guest")


def test_a_removed_user_is_unknown() -> None:
    users = Users()
    users.add("ann")
    users.remove("ann")
    with pytest.raises(KeyError, match="no user 'ann'"):
        users.remove("ann")


def test_a_copy_of_a_user_has_permissions_of_its_own() -> None:
    users = Users()
    users.add("ann", ["impersonator"], 3)
    ann = users.get("ann")
    ann.password = "hashed"
    ann.permissions["/"] = Permissions(".*", ".*", ".*")
    ann.topics["/"] = [TopicPermissions("x", "a", "b")]
    copied = ann.copy()
    assert copied == ann
    copied.permissions["mine"] = copied.permissions["/"]
    copied.topics["/"].append(TopicPermissions("y", "a", "b"))
    assert list(ann.permissions) == ["/"]
    assert [each.exchange for each in ann.topics["/"]] == ["x"]


# -- passwords


def test_a_password_is_hashed_as_in_rabbitmq() -> None:
    # the example of RabbitMQ's documentation, "Credentials and Passwords"
    kept = hash_password("test12", bytes.fromhex("908DC60A"))
    assert kept == "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"


@given(st.text(min_size=1, max_size=40), st.binary(min_size=4, max_size=4), st.binary())
def test_only_the_password_itself_matches(password: str, salt: bytes, other: bytes) -> None:
    kept = hash_password(password, salt)
    assert is_hash(kept)
    assert verify_password(password.encode(), kept)
    assert verify_password(other, kept) == (other == password.encode())


@pytest.mark.parametrize("algorithm", ["sha256", "sha512", "md5"])
def test_a_password_that_rabbitmq_hashed_by_any_algorithm_matches(algorithm: str) -> None:
    salt = b"salt"
    kept = base64.b64encode(salt + hashlib.new(algorithm, salt + b"secret").digest()).decode()
    assert is_hash(kept)
    assert verify_password(b"secret", kept)
    assert not verify_password(b"Secret", kept)


def test_an_empty_password_and_a_wrong_salt_size_are_rejected() -> None:
    with pytest.raises(ValueError, match="must not be empty"):
        hash_password("", bytes(4))
    with pytest.raises(ValueError, match="a salt must be 4 bytes long, not 3"):
        hash_password("x", bytes(3))


@pytest.mark.parametrize(
    "text", ["", "x", "AAAA", "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2PO!"]
)
def test_other_strings_are_not_hashes(text: str) -> None:
    assert not is_hash(text)
