"""SASL authentication."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Broker, ManualClock
from minibroker.errors import CommandInvalid
from minibroker.model.passwords import hash_password
from minibroker.model.users import Users
from minibroker.server import ServerSettings
from minibroker.server.login import Authenticator
from minibroker.server.sasl import LoginRefused, Peer
from minibroker.wire.amqp import encode_table

LOCAL = Peer(loopback=True)
REMOTE = Peer(loopback=False)


def users(**passwords: str) -> Users:
    result = Users()
    for name, password in passwords.items():
        result.add(name)
        result.get(name).password = hash_password(password, bytes(4))
    return result


def certified(*names: str) -> Peer:
    subject = ((("countryName", "XY"),), *((("commonName", name),) for name in names))
    return Peer(loopback=False, certificate={"subject": subject})


def amqplain(**fields: object) -> bytes:
    return encode_table(fields)[4:]  # type: ignore[arg-type]  # invalid on purpose


def authenticate(mechanism, response, known, peer):
    with Broker(clock=ManualClock()) as broker:
        vars(broker.users).update(vars(known))
        authenticator = Authenticator(broker, ServerSettings(), peer, lambda *_, **__: None)
        return authenticator.authenticate(mechanism, response)


@pytest.mark.parametrize(
    ("mechanism", "response"),
    [("PLAIN", b"\0ann\0secret"), ("AMQPLAIN", amqplain(LOGIN="ann", PASSWORD="secret"))],
)
def test_the_correct_password_logs_in(mechanism: str, response: bytes) -> None:
    assert authenticate(mechanism, response, users(ann="secret"), REMOTE) == "ann"


@pytest.mark.parametrize(
    ("response", "user", "reason"),
    [
        (b"\0ann\0wrong", "ann", "wrong password"),
        (b"\0bob\0secret", "bob", "no such user"),
        (b"ann", "", "malformed SASL response"),
        (b"other\0ann\0secret", "", "malformed SASL response"),
        (b"\0\xff\0secret", "", "malformed SASL response"),
    ],
)
@pytest.mark.semantics(10)
def test_a_failed_login_gives_its_reason_only_to_the_log(
    response: bytes, user: str, reason: str
) -> None:
    with pytest.raises(LoginRefused) as caught:
        authenticate("PLAIN", response, users(ann="secret"), LOCAL)
    assert caught.value.reply_text == (
        "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. "
        "For details see the broker logfile."
    )
    assert (caught.value.user, caught.value.reason) == (user, reason)


@pytest.mark.parametrize(
    "response",
    [
        b"guest",
        b"\x05LOGINS\x00\x00\x00\xffx",
        amqplain(LOGIN="ann"),
        amqplain(PASSWORD="secret"),
        amqplain(LOGIN=1, PASSWORD="secret"),
        amqplain(LOGIN="ann", PASSWORD=None),
    ],
)
def test_a_malformed_amqplain_table_is_rejected(response: bytes) -> None:
    with pytest.raises(LoginRefused, match="using authentication mechanism AMQPLAIN"):
        authenticate("AMQPLAIN", response, users(ann="secret"), LOCAL)


def test_a_password_that_is_not_utf_8_is_compared_as_bytes() -> None:
    assert not users(ann="secret").verify("ann", b"\xff")
    with pytest.raises(LoginRefused):
        authenticate("AMQPLAIN", amqplain(LOGIN="ann", PASSWORD=b"\xff"), users(ann="x"), LOCAL)


def test_an_unknown_mechanism_is_an_invalid_command() -> None:
    for mechanism in ("", "plain", "EXTERNAL", "RABBIT-CR-DEMO"):
        with pytest.raises(CommandInvalid, match=f"unknown authentication mechanism '{mechanism}'"):
            authenticate(mechanism, b"", Users(), LOCAL)


def test_the_common_name_of_a_certificate_is_the_user() -> None:
    assert authenticate("EXTERNAL", b"", users(ann="x"), certified("ann")) == "ann"


@pytest.mark.parametrize("peer", [certified("bob"), certified(), certified("ann", "ann")])
def test_a_certificate_of_an_unknown_user_is_rejected(peer: Peer) -> None:
    with pytest.raises(LoginRefused) as caught:
        authenticate("EXTERNAL", b"", users(ann="x"), peer)
    assert caught.value.reason == "the certificate's common name does not match any user"


def test_a_certificate_without_a_subject_is_rejected() -> None:
    with pytest.raises(LoginRefused):
        authenticate("EXTERNAL", b"", Users(), Peer(loopback=True, certificate={"serial": 1}))


@pytest.mark.semantics(11)
def test_guest_logs_in_from_this_machine_only() -> None:
    assert authenticate("PLAIN", b"\0guest\0guest", Users(), LOCAL) == "guest"
    with pytest.raises(LoginRefused) as caught:
        authenticate("PLAIN", b"\0guest\0guest", Users(), REMOTE)
    assert caught.value.reason == "the user can only connect from localhost"
    open_to_all = Users()
    open_to_all.loopback = frozenset()
    assert authenticate("PLAIN", b"\0guest\0guest", open_to_all, REMOTE) == "guest"


@given(st.sampled_from(["PLAIN", "AMQPLAIN"]), st.binary(max_size=60))
def test_any_response_is_accepted_or_rejected(mechanism: str, response: bytes) -> None:
    try:
        assert authenticate(mechanism, response, users(ann="secret"), LOCAL) == "ann"
    except LoginRefused as refused:
        assert "secret" not in refused.reason
