"""When the password function is called, and which of its results reach the broker."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from math import inf, nan

import pytest

from minibroker.model.flow_control import MEMORY
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame
from minibroker_client.exceptions import NotAllowed, UnexpectedFrame
from minibroker_client.network.protocol.shell import PendingAnswer
from minibroker_client.network.protocol.token_refresh import (
    CALL_TIMEOUT,
    MAX_DELAY,
    MAX_RUNNING_CALLS,
    MIN_DELAY,
    TokenRefresh,
    token_expiry,
)

from ...tokens import encoded, jwt

NOT_TOKENS = {
    "password": "secret",
    "empty": "",
    "dots": "a.b.c",
    "none": None,
    "bytes": jwt(exp=9000).encode(),
    "encrypted": jwt(exp=9000) + ".a.b",
    "surrogate": jwt(exp=9000) + "\ud800",
    "list": f"a.{encoded(b'[1]')}.c",
    "nested": f"a.{encoded(b'[' * 100_000)}.c",
    "text-exp": jwt(exp="9000"),
    "null-exp": jwt(exp=None),
    "true-exp": jwt(exp=True),
    "nan-exp": jwt(exp=nan),
    "huge-exp": jwt(exp=10**400),
}


class Driver:
    """Drives a `TokenRefresh` as a shell does, on a manual clock that starts at 0."""

    def __init__(self, pair, password):
        self.pair = pair
        self.now = 0.0
        self.calls = []
        self.call_times = []
        pair.client.address = replace(pair.address, password=password)
        self.refresh = TokenRefresh(pair.client, self._start_call, lambda: self.now)

    def _start_call(self):
        self.calls.append(PendingAnswer("password"))
        self.call_times.append(self.now)
        return self.calls[-1]

    def step(self):
        self.now += self.refresh.delay()
        self.refresh.poll()

    def next_call(self):
        before = len(self.calls)
        while len(self.calls) == before:
            assert self.now < 1e6
            self.step()
        return self.calls[-1]

    def complete(self, call, result):
        (call.fail if isinstance(result, Exception) else call.succeed)(result)
        self.refresh.poll()

    def sends(self, token):
        """Return whether the output is exactly this token's update, and let the broker reply."""
        output = self.pair.take()
        self.pair.server.receive(output)
        self.pair.run_until_idle()
        method = spec.ConnectionUpdateSecret(token.encode(), "token refresh")
        return output == method_frame(0, method) and not self.pair.client.closed


@pytest.mark.parametrize("padding", ["", "x", "xx", "???>>>"])
def test_the_expiry_is_read_from_a_payload_of_any_length(padding):
    assert token_expiry(jwt(sub=padding, exp=12)) == 12
    assert token_expiry(jwt(sub=padding, exp=12.5)) == 12.5


@pytest.mark.parametrize("password", [*NOT_TOKENS.values(), jwt()], ids=[*NOT_TOKENS, "no-exp"])
def test_a_password_without_an_expiry_is_never_refreshed(pair, password):
    driver = Driver(pair, password)
    driver.now = 1e12
    driver.refresh.poll()
    assert (driver.refresh.delay(), driver.calls) == (inf, [])


@pytest.mark.parametrize(("lifetime", "due"), [(3, 1.5), (300, 150), (3600, 3420)])
def test_each_token_is_replaced_before_it_expires(pair, caplog, lifetime, due):
    driver = Driver(pair, jwt(exp=lifetime))
    for _ in range(3):
        call = driver.next_call()
        token = jwt(exp=driver.now + lifetime)
        driver.complete(call, token)
        assert driver.sends(token)
    assert driver.call_times == [due, 2 * due, 3 * due]
    assert not caplog.records


def test_refreshing_ends_with_a_token_that_does_not_expire(pair):
    driver = Driver(pair, jwt(exp=60))
    driver.complete(driver.next_call(), jwt())
    assert driver.sends(jwt())
    assert driver.refresh.delay() == inf


FAILURES = {
    "raises": OSError(f"bad response {jwt(exp=9000)}"),
    "same": jwt(exp=600),
    "same-expiry": jwt(exp=600, jti="other"),
    "older": jwt(exp=500),
    **NOT_TOKENS,
}


@pytest.mark.parametrize("result", FAILURES.values(), ids=FAILURES)
def test_an_unusable_result_is_logged_and_retried_but_not_sent(pair, caplog, result):
    driver = Driver(pair, jwt(exp=600))
    driver.complete(driver.next_call(), result)
    assert not pair.take()
    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert "expires in 180 seconds; retrying in 30 seconds" in record.message
    assert "eyJ" not in caplog.text  # the start of a token's header and payload
    driver.complete(driver.next_call(), jwt(exp=1200))
    assert driver.sends(jwt(exp=1200))


def test_retries_are_most_frequent_around_the_expiry(pair):
    driver = Driver(pair, jwt(exp=600))
    while driver.now < 1000:
        driver.complete(driver.next_call(), jwt(exp=600))
    delays = {start: end - start for start, end in pairwise(driver.call_times)}
    assert (min(delays.values()), max(delays.values())) == (MIN_DELAY, MAX_DELAY)
    assert delays[max(start for start in delays if start < 600)] == MIN_DELAY
    assert len(delays) < 50


def test_tokens_that_seem_expired_on_a_fast_clock_are_sent_without_spinning(pair):
    driver = Driver(pair, jwt(exp=-3600))
    for _ in range(2):
        call = driver.next_call()
        driver.complete(call, jwt(exp=driver.now - 3600))
        assert driver.sends(jwt(exp=driver.now - 3600))
    assert driver.call_times == [MAX_DELAY, 2 * MAX_DELAY]


def test_a_system_suspend_does_not_postpone_the_refresh(pair):
    driver = Driver(pair, jwt(exp=3600))
    assert driver.refresh.delay() == MAX_DELAY
    driver.now = 3500
    assert driver.refresh.delay() == 0


def test_a_slow_call_is_logged_and_its_late_token_is_used(pair, caplog):
    driver = Driver(pair, jwt(exp=600))
    slow = driver.next_call()
    driver.step()
    assert driver.now == driver.call_times[0] + CALL_TIMEOUT
    assert "has not returned within 10 seconds" in caplog.text
    driver.complete(slow, jwt(exp=1200))
    assert driver.sends(jwt(exp=1200))


@pytest.mark.parametrize("late", [OSError(), jwt(exp=1100)], ids=["error", "older"])
def test_a_late_result_does_not_disturb_a_newer_token(pair, late):
    driver = Driver(pair, jwt(exp=600))
    slow = driver.next_call()
    driver.complete(driver.next_call(), jwt(exp=1200))
    assert driver.sends(jwt(exp=1200))
    driver.complete(slow, late)
    assert not pair.take()
    driver.next_call()
    assert driver.now == 1020


def test_the_number_of_hanging_calls_is_limited(pair):
    driver = Driver(pair, jwt(exp=600))
    for _ in range(100):
        driver.step()
    assert len(driver.calls) == MAX_RUNNING_CALLS
    driver.complete(driver.calls[0], OSError())
    driver.complete(driver.next_call(), jwt(exp=9000))
    assert driver.sends(jwt(exp=9000))


def test_refreshing_continues_while_a_blocked_broker_does_not_reply(broker, pair, channel):
    driver = Driver(pair, jwt(exp=60))
    with broker._model.lock:
        broker._model.flow_control.block(MEMORY, lambda: "")
    pair.publish(channel, b"blocked")
    pair.run_until_idle()
    assert pair.client.blocked is not None
    for expiry in (120, 180):
        driver.complete(driver.next_call(), jwt(exp=expiry))
    output = pair.take()
    assert output.index(jwt(exp=120).encode()) < output.index(jwt(exp=180).encode())
    pair.server.receive(output)
    with broker._model.lock:
        broker._model.flow_control.unblock(MEMORY)
    pair.run_until_idle()
    assert channel.call(spec.QueueDeclare("q")).message_count == 1


def test_nothing_is_sent_after_connection_close(pair):
    driver = Driver(pair, jwt(exp=60))
    call = driver.next_call()
    closing = pair.client.close()
    size = pair.client.size
    driver.complete(call, jwt(exp=120))
    assert pair.client.size == size
    pair.perform(closing)
    driver.now = 1000
    driver.refresh.poll()
    assert (driver.refresh.delay(), driver.calls) == (inf, [call])


def test_closing_succeeds_while_an_update_is_unanswered(pair):
    pair.client.update_secret("new")
    pair.perform(pair.client.close())
    assert pair.client.reason is None


def test_the_next_call_raises_the_rejection_of_an_update(broker, connect):
    broker.add_user("me", password="secret")
    broker.set_permissions("me", "/")
    pair = connect(userid="me", password="secret").open()
    broker.users.get("me").permissions.clear()
    pair.client.update_secret("new")
    pair.run_until_idle()
    with pytest.raises(NotAllowed):
        pair.channel()


def test_an_unrequested_reply_is_a_protocol_error(pair):
    pair.client.receive(method_frame(0, spec.ConnectionUpdateSecretOk()))
    assert isinstance(pair.client.reason, UnexpectedFrame)
